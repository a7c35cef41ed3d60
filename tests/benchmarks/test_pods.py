"""Generated pods cost a store what real ones do."""

from contextlib import closing
from random import Random

import pytest

from benchmarks import pods
from dualmode.storage.backend import Backend
from tests.storage.engines.writing import put_rows


@pytest.mark.rocksdb
def test_pods_have_their_sizes_and_compress_to_between_a_quarter_and_a_third(tmp_path):
    rng = Random(1)
    made = [pods.make_pod(rng) for _ in range(500)]
    assert set(map(len, made)) == pods.SHARES.keys()
    assert len(set(made)) == len(made)
    with closing(Backend.open(tmp_path / "store")) as backend:
        put_rows(backend, {b"R%04d" % number: pod for number, pod in enumerate(made)})
    stored_bytes = sum(path.stat().st_size for path in backend.directory.iterdir() if path.suffix in (".sst", ".blob"))
    assert 1 / 4 < stored_bytes / sum(map(len, made)) < 1 / 3
