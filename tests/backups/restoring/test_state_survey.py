"""The estimate of a state's size on a member, compared with the store that a member builds from it."""

import hashlib
import io
from random import Random

import pytest

from dualmode.api import dualmodepb
from dualmode.backups.format.folded_snapshots import Folded, row_name, write_database
from dualmode.backups.locations.interface import no_progress
from dualmode.backups.restoring.state_survey import StateSurvey
from dualmode.member.directory import store_directories
from dualmode.member.restore.upload import Upload
from dualmode.storage.bbolt.compressed import CompressingFile
from dualmode.storage.bbolt.files import HASH_BYTES
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.engines import choice
from dualmode.storage.mvcc import keyvalue
from tests.backups.model_cluster import Cluster

#: The number of keys, and a function that returns a value.
SHAPES = {
    "tiny": (8000, lambda rng: b"1"),
    "secrets": (1000, lambda rng: rng.randbytes(1000)),
    "large secrets": (100, lambda rng: rng.randbytes(20_000)),
    "text": (500, lambda rng: rng.randbytes(300).hex().encode() * 19),
    "one large value everywhere": (200, lambda rng: Random(0).randbytes(8000)),
}


@pytest.mark.parametrize("engine", ["auto", choice.SQLITE])
@pytest.mark.parametrize("shape", SHAPES)
async def test_the_estimate_is_above_the_size_of_the_store_but_not_far(tmp_path, shape, engine):
    (count, make_value), rng, survey = SHAPES[shape], Random(0), StateSurvey()
    rows = (
        (row_name(at), keyvalue.encode(b"/registry/%016x" % rng.getrandbits(64), at, at, 1, make_value(rng), 0))
        for at in range(2, count + 2)
    )
    base = BboltFile(Cluster(1, 7, 1).snapshot()[:-HASH_BYTES])
    folded = Folded(base, survey.watch(rows), {}, True, count + 1, False)
    write_database(folded, CompressingFile(file := io.BytesIO()), no_progress)
    data = file.getvalue()
    upload = Upload(tmp_path, dualmodepb.RestoreRequest(id=1, size=len(data), sha256=hashlib.sha256(data).digest()))
    upload.append(0, data)
    upload.load(engine, 1 << 30, lambda size_bytes: None)
    assert not upload.error
    store_bytes = store_directories.restore_bytes(tmp_path)
    estimate_bytes = survey.store_bytes(is_compressed=choice.resolve(engine) == choice.ROCKSDB)
    assert store_bytes < estimate_bytes < 2.5 * store_bytes
