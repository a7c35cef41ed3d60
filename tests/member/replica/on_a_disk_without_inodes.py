"""A program that checks a member on a disk that has free space but no free inodes.

    unshare --map-root-user --mount python -m tests.member.replica.on_a_disk_without_inodes DIRECTORY

RocksDB's flush then fails without warning, as it does under a file system quota. SQLite's needs no new file.
"""

from __future__ import annotations

import contextlib
import math
import subprocess
import sys
from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.errors import NoSpaceError
from dualmode.storage.backend import Backend
from tests.harness.waiting import until
from tests.member.harness import running_member, submit

#: RocksDB tries to recover every 5 seconds.
RECOVERY_SECONDS = 30.0


def put(key: bytes) -> pb.PutRequest:
    return pb.PutRequest(key=key, value=b"v")


async def check_memory_of_a_retry(backend: Backend) -> None:
    assert not backend.has_recovered
    number = backend._engine._database.property_int_value
    # The active memtables already have their filters, and RocksDB reports the size of one only once it is sealed.
    sealed = number("rocksdb.num-immutable-mem-table")
    await until(lambda: number("rocksdb.num-immutable-mem-table") > sealed + 1, RECOVERY_SECONDS)
    sealed, size_bytes = number("rocksdb.num-immutable-mem-table"), number("rocksdb.size-all-mem-tables")
    await until(lambda: number("rocksdb.num-immutable-mem-table") > sealed + 1, RECOVERY_SECONDS)
    assert number("rocksdb.size-all-mem-tables") - size_bytes < 20_000


async def main(disk: Path) -> None:
    others = disk / "others"
    others.mkdir()
    async with running_member(disk / "data", segment_bytes=1 << 20) as member:
        await submit(member, put(b"before"))
        with contextlib.suppress(OSError):
            for number in range(100):
                (others / str(number)).touch()
        member.replica._space_checked_at = math.inf  # disable the check that would detect the condition later
        with pytest.raises(NoSpaceError) if member.store.backend.engine_name == "rocksdb" else contextlib.nullcontext():
            member.store.backend.flush()  # as the log compactor and others do
        await submit(member, put(b"then"))
        assert member.store.get(b"then") is not None
        assert len(member.store.select(b"a", b"z", 3)) == 2
        if member.store.backend.engine_name == "rocksdb":
            await check_memory_of_a_retry(member.store.backend)
        for other in others.iterdir():
            other.unlink()
        with trio.fail_after(RECOVERY_SECONDS):
            while not member.store.backend.has_recovered:  # noqa: ASYNC110  # recovery sets no event
                await trio.sleep(0.05)
        await submit(member, put(b"after"))
    async with running_member(disk / "data", segment_bytes=1 << 20) as member:
        assert member.store.count(b"a", b"z") == 3


if __name__ == "__main__":
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2g,nr_inodes=100", "tmpfs", sys.argv[1]], check=True)
    trio.run(main, Path(sys.argv[1]))
