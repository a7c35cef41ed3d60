"""The entries for a member that catches up from a snapshot leave memory, and come back from the disk."""

import errno
import os
import tempfile
from types import SimpleNamespace

import pytest
import trio

from dualmode.member.replica import spilled_log
from dualmode.member.replica.spilled_log import SpilledLog
from dualmode.raft import Entry, EntryType, MemoryStorage

pytestmark = pytest.mark.plain
ENTRIES = [Entry(EntryType.NORMAL, 1 + index // 7, index, bytes([index]) * 300) for index in range(1, 101)]


class Leader:
    """A log of `ENTRIES`, and a member that needs those after `needed`."""

    def __init__(self, directory):
        self.storage, self.needed, self.has_space = MemoryStorage(), 10, True
        self.store = SimpleNamespace(total_size=0)
        self.storage.append(ENTRIES)
        self.spilled = SpilledLog(
            self.storage,
            directory,
            self._run_slowly,
            SimpleNamespace(has_surplus=lambda: self.has_space),
            self.store,
            needed_index=lambda _: self.needed,
            abandon=lambda: setattr(self, "needed", None),
        )

    async def _run_slowly(self, function, *arguments):
        await trio.sleep(0.01)
        return function(*arguments)

    def compact(self, index, max_waiting_bytes=1 << 30):
        self.spilled.keep(index, max_waiting_bytes)
        self.storage.compact(index)

    def assert_has(self, indexes):
        for index in range(100):
            found = self.spilled.entries_after(index)
            assert (found is not None) == (index in indexes)
            if found is not None:
                term, entries = found
                assert (term, entries) == (ENTRIES[index - 1].term, ENTRIES[index : index + max(1, len(entries))])

    async def assert_given_up(self):
        await trio.sleep(5)
        self.assert_has(())
        assert (self.needed, self.spilled._file) == (None, None)


@pytest.fixture
async def leader(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(spilled_log, "BLOCK_BYTES", 1200)
    leader = Leader(tmp_path)
    nursery.start_soon(leader.spilled.run)
    return leader


async def test_needed_entries_can_be_read_before_while_and_after_they_leave_memory(autojump_clock, leader):
    for index in (5, 10, 30, 31, 80):
        leader.compact(index)
        for _ in range(30):
            leader.assert_has(range(10, index))
            await trio.sleep(0.007)
    assert all(block.append is None for block in leader.spilled._blocks)
    leader.needed = 80
    await trio.sleep(2)
    leader.assert_has(())
    assert leader.spilled._file is None
    leader.compact(90)
    await trio.sleep(2)
    leader.assert_has(range(80, 90))


@pytest.mark.parametrize("seconds", [0, 0.005, 0.015, 1])
async def test_entries_after_a_gap_replace_the_earlier_ones(autojump_clock, leader, seconds):
    leader.compact(30)
    await trio.sleep(seconds)
    leader.storage.compact(40)
    leader.compact(60)
    await trio.sleep(2)
    leader.assert_has(range(40, 60))


async def test_a_full_disk_leaves_a_bounded_amount_in_memory(autojump_clock, leader):
    leader.has_space = False
    for index in (20, 30):
        leader.compact(index, 6000)
        await trio.sleep(5)
        leader.assert_has(range(10, index))
    leader.compact(40, 6000)
    await leader.assert_given_up()


async def test_the_file_is_deleted_if_the_disk_fills_up(autojump_clock, leader):
    leader.compact(50)
    await trio.sleep(5)
    leader.has_space = False
    await leader.assert_given_up()


async def test_the_file_does_not_outgrow_the_store(autojump_clock, leader, monkeypatch):
    monkeypatch.setattr(spilled_log, "MIN_FILE_BYTES", 0)
    leader.store.total_size = 15_000
    leader.compact(50)
    await trio.sleep(5)
    leader.assert_has(range(10, 50))
    leader.compact(70)
    await leader.assert_given_up()


async def test_a_damaged_file_is_never_sent(autojump_clock, leader):
    leader.compact(50)
    await trio.sleep(5)
    os.pwrite(leader.spilled._file.fileno(), b"?", 100)
    assert leader.spilled.entries_after(10) is None
    await leader.assert_given_up()


async def test_a_failed_write_only_costs_another_snapshot(autojump_clock, leader, monkeypatch):
    def fail(**_):
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    monkeypatch.setattr(tempfile, "TemporaryFile", fail)
    leader.compact(50)
    await leader.assert_given_up()
