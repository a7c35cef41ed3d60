"""A start on a data directory that release 0.2.0 left in the middle of a large deletion."""

from pathlib import Path

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.directory.open_member import open_member
from dualmode.member.state import requests
from dualmode.raft import Entry, EntryType
from tests.harness.waiting import until
from tests.member.harness import BOOTSTRAP, running_member, submit

KEYS = [b"k%02d" % number for number in range(20)]
#: The revision after one Put of each key.
REVISION = 1 + len(KEYS)


async def interrupt_deletion(directory: Path, is_logged: bool) -> None:
    """Leave the tombstones of 12 keys above the store's revision, in the bytes that 0.2.0 writes."""
    async with running_member(directory) as member:
        for key in KEYS:
            await submit(member, pb.PutRequest(key=key, value=b"v"))
        index, term = member.store.applied_index + 1, member.store.applied_term
    opened = open_member(directory / "member", directory / "member" / "wal", BOOTSTRAP)
    batch, main = opened.backend.new_batch(), REVISION + 1
    for sub, key in enumerate(KEYS[:12]):
        batch.put(b"R%b_%bt" % (main.to_bytes(8), sub.to_bytes(8)), b"\x0a\x03" + key)
        batch.put(b"H%b\0\1%b%b" % (key, (2**64 - 1 - main).to_bytes(8), (2**64 - 1 - sub).to_bytes(8)), b"t")
    opened.backend.write(batch)
    if is_logged:
        deletion = pb.DeleteRangeRequest(key=b"k", range_end=b"l").SerializeToString()
        opened.wal.append([Entry(EntryType.NORMAL, term, index, requests.encode(requests.DELETE_RANGE, deletion, 1))])
        opened.wal.sync()
    opened.close()


@pytest.mark.slow
async def test_a_deletion_that_the_log_has_lost_leaves_no_trace(tmp_path: Path) -> None:
    await interrupt_deletion(tmp_path, is_logged=False)
    async with running_member(tmp_path, forced_peer_urls=("http://localhost:2380",)) as member:
        await submit(member, pb.PutRequest(key=b"a", value=b"v"))
        await submit(member, pb.PutRequest(key=b"b", value=b"v"))
        store = member.store
        assert store.count(b"k", b"l") == store.count(b"k", b"l", REVISION + 1) == len(KEYS)
        [commit] = store.changes(REVISION + 1, REVISION + 1, b"\0", b"\0")
        assert [change.key for change in commit.changes] == [b"a"]
        store.verify(lambda rows: None)


async def test_a_deletion_that_is_in_the_log_is_completed(tmp_path: Path) -> None:
    await interrupt_deletion(tmp_path, is_logged=True)
    async with running_member(tmp_path) as member:
        store = member.store
        await until(lambda: store.revision == REVISION + 1)
        assert (store.count(b"k", b"l"), store.count(b"k", b"l", REVISION)) == (0, len(KEYS))
        [commit] = store.changes(REVISION + 1, REVISION + 1, b"\0", b"\0")
        assert [change.key for change in commit.changes] == KEYS
        store.verify(lambda rows: None)
