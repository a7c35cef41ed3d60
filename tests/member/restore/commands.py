"""Running `dualmode restore`, or its single steps, against real members."""

import contextlib
import hashlib
import io
import re

from dualmode.api import dualmodepb
from dualmode.backups.format.folded_snapshots import Folded, live_rows, revision_in, write_database
from dualmode.backups.locations.interface import no_progress
from dualmode.main import main
from dualmode.storage.bbolt.compressed import CompressingFile
from dualmode.storage.bbolt.files import HASH_BYTES
from dualmode.storage.bbolt.reader import BboltFile
from tests.harness.waiting import eventually

Request = dualmodepb.RestoreRequest
STEP = "dualmodepb.Restore/Step"


def run(*words, status=0):
    """Run a command in this process, and return what it printed."""
    printed = io.TextIOWrapper(io.BytesIO(), write_through=True)
    with contextlib.redirect_stdout(printed), contextlib.redirect_stderr(printed):
        found = main([str(word) for word in words], {})
    text = printed.buffer.getvalue().decode()
    assert found == status, text
    return text


def replaced_revision(printed):
    return int(re.search(r"--replaced (\d+)", printed)[1])


def keys_of(client):
    return {kv.key.decode(): kv.value.decode() for kv in client.Range(key=b"\0", range_end=b"\0").kvs}


def restore_files(data_dir):
    return sorted(path.name.partition("-")[0] for path in (data_dir / "member").glob("store.*"))


def compressed(snapshot, renames_leases=False):
    """Return the form in which the newest state in the contents of a snapshot file is uploaded."""
    base = BboltFile(snapshot[:-HASH_BYTES])
    revision = max([1, *(revision_in(name) for name, _ in base.items(b"key"))])
    folded = Folded(base, live_rows(base, revision, no_progress), {}, True, revision, False, renames_leases)
    write_database(folded, CompressingFile(file := io.BytesIO()), no_progress)
    return file.getvalue()


def compressed_unchanged(database):
    """Return the compressed blocks of any bytes."""
    CompressingFile(file := io.BytesIO()).write(database)
    return file.getvalue()


def begin(client, database):
    """Begin a restore, and return the fields that name it."""
    sha256 = hashlib.sha256(database).digest()
    return {"id": client(STEP, action=Request.BEGIN, size=len(database), sha256=sha256).id, "sha256": sha256}


def upload(client, restore, data):
    """Upload `data`, and return the members' progress once each has staged it or failed."""
    for offset in range(0, len(data), 1 << 19):
        client(STEP, action=Request.UPLOAD, offset=offset, data=data[offset : offset + (1 << 19)], **restore)

    def finished():
        members = client(STEP, action=Request.UPLOAD, **restore).members
        return all(one.is_staged or one.error for one in members) and members

    return eventually(finished, "the members load the file")


def stage(client, file):
    """Have every member stage a snapshot file, and return the fields that name the restore."""
    database = compressed(file.read_bytes())
    restore = begin(client, database)
    assert all(one.is_staged for one in upload(client, restore, database))
    return restore


def switch(client, restore):
    def attempt():
        completed = client(STEP, action=Request.SWITCH, **restore).completed
        return completed.id and completed

    return eventually(attempt, "the switch")


@contextlib.contextmanager
def failing_switch(data_dir):
    """Make a member exit when it applies a SWITCH entry, just before the commit point."""
    (obstacle := data_dir / "member" / "store" / "REPLACED").mkdir()
    yield
    obstacle.rmdir()
