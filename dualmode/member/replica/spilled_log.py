"""The entries that a leader keeps on its disk for members that are catching up from a snapshot.

A large store takes minutes to transfer, and the receiver then needs every entry since. Those need not fit into memory,
so they move to an anonymous temporary file when the log is compacted, and Raft reads them back from there. They are all
committed, so they never change. The file is only a cache: without it, the member gets another snapshot.
"""

from __future__ import annotations

import math
import os
import tempfile
import zlib
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

import trio

from dualmode import limits
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.replica.free_space import FreeSpace
from dualmode.peer.codec import decode_message, encode_message
from dualmode.raft import Entry, MemoryStorage, Message, MessageType
from dualmode.runtime import log, platform
from dualmode.runtime.waking import WakeUp
from dualmode.storage.mvcc.store import Store

#: The size of the blocks in which entries are written and read. Each becomes one append.
BLOCK_BYTES: Final = 512 * 1024
#: The file may grow to the size of the store, beyond which another snapshot costs less, but at least to this size.
MIN_FILE_BYTES: Final = 1024 * 1024 * 1024
#: How often the members are checked for whether they still need the file.
_CHECK_SECONDS: Final = 1.0
#: The memory of an entry besides its data.
_ENTRY_BYTES: Final = 128

_log = log.get("snapshot")


@dataclass(slots=True)
class _Block:
    """The entries after the index `previous`: an append in memory until it is written, and then a part of the file."""

    previous: int
    append: Message | None
    size_bytes: int
    offset: int = 0
    checksum: int = 0


class SpilledLog:
    """The entries just before those in `storage` that some member still needs."""

    def __init__(
        self,
        storage: MemoryStorage,
        directory: Path,
        run_blocking: RunBlocking,
        free_space: FreeSpace,
        store: Store,
        *,
        needed_index: Callable[[float], int | None],
        abandon: Callable[[], None],
    ) -> None:
        """Create the log.

        `needed_index` takes the index up to which entries leave memory, and returns the index after which a member
        needs them, or None. `abandon` makes it forget those members.
        """
        self._storage = storage
        self._directory = directory
        self._run_blocking = run_blocking
        self._needed_index = needed_index
        self._abandon = abandon
        self._free_space = free_space
        self._store = store
        #: Consecutive blocks up to `_last_index`, of which the first `_written` are in the file.
        self._blocks: list[_Block] = []
        self._last_index = self._written = 0
        self._file: IO[bytes] | None = None
        self._file_bytes = 0
        #: The block that was last read from the file.
        self._cached: Message | None = None
        self._wake = WakeUp()

    def keep(self, index: int, max_waiting_bytes: int) -> None:
        """Take the needed entries up to `index`, which are about to be dropped from `storage`.

        All are given up if more than `max_waiting_bytes` of earlier ones still wait for the disk.
        """
        storage = self._storage
        if sum(block.size_bytes for block in self._blocks[self._written :]) > max_waiting_bytes:
            self._give_up("the disk is too slow or too full")
        needed, dropped = self._needed_index(index), storage.first_index() - 1
        if needed is None or index <= max(needed, dropped):
            return
        if needed >= dropped or self._last_index != dropped:
            self._clear()
        previous = max(needed, dropped)
        entries, start, size_bytes = storage.entries(previous + 1, index + 1), 0, 0
        for end, entry in enumerate(entries, 1):
            size_bytes += len(entry.data) + _ENTRY_BYTES
            if size_bytes >= BLOCK_BYTES or end == len(entries):
                term = storage.term(previous + start)
                append = Message(MessageType.APPEND, index=previous + start, log_term=term, entries=entries[start:end])
                self._blocks.append(_Block(append.index, append, size_bytes))
                start, size_bytes = end, 0
        self._last_index = index
        self._wake.set()

    def entries_after(self, index: int) -> tuple[int, list[Entry]] | None:
        """Return the term at `index` and the next entries, or None if they are not here."""
        if not self._blocks or not self._blocks[0].previous <= index < self._last_index:
            return None
        block = self._blocks[bisect_right(self._blocks, index, key=lambda one: one.previous) - 1]
        try:
            append = block.append or self._read(block)
        except OSError as error:
            self._give_up(str(error))
            return None
        skipped = index - block.previous
        return append.entries[skipped - 1].term if skipped else append.log_term, list(append.entries[skipped:])

    def _read(self, block: _Block) -> Message:
        if self._cached is None or self._cached.index != block.previous:
            assert self._file is not None, "a block leaves memory only for the file"
            data = os.pread(self._file.fileno(), block.size_bytes, block.offset)
            if zlib.crc32(data) != block.checksum:
                raise OSError("the temporary file is damaged")
            self._cached = decode_message(data)
        return self._cached

    def _clear(self) -> None:
        self._blocks = []
        self._last_index = self._written = 0
        self._cached = None
        self._wake.set()

    def _give_up(self, reason: str) -> None:
        _log.warning("cannot keep the writes since a snapshot, so its receiver will need another", reason=reason)
        self._abandon()
        self._clear()

    async def run(self) -> None:
        """Write the blocks to the file, and delete it once it is not needed, until cancelled."""
        try:
            while True:
                with trio.move_on_after(_CHECK_SECONDS if self._blocks else math.inf):
                    await self._wake.wait()
                self._check()
                while await self._step():
                    self._check()
        finally:
            if self._file is not None:
                self._file.close()

    def _check(self) -> None:
        if not self._blocks:
            return
        needed = self._needed_index(math.inf)
        if needed is None or needed >= self._last_index:
            self._clear()
        elif self._written and not self._free_space.has_surplus():
            self._give_up("the disk is nearly full")
        elif self._written and self._file_bytes > max(MIN_FILE_BYTES, self._store.total_size):
            self._give_up("they are larger than the store")

    async def _step(self) -> bool:
        """Delete an unused file or write one block, and return False if there is nothing to do."""
        if self._file is not None and not self._written:
            file, self._file = self._file, None
            with suppress(OSError):
                await self._run_blocking(file.close)  # Freeing gigabytes would block the event loop.
            return True
        blocks = self._blocks
        if self._written == len(blocks) or not self._free_space.has_surplus():
            return False
        block = blocks[self._written]
        try:
            offset, size_bytes, checksum = await self._run_blocking(self._write, block.append)
        except OSError as error:
            self._give_up(str(error))
            return True
        if blocks is self._blocks:  # Otherwise they were cleared meanwhile.
            blocks[self._written] = _Block(block.previous, None, size_bytes, offset, checksum)
            self._written += 1
        return True

    def _write(self, append: Message) -> tuple[int, int, int]:
        """Append a block to the file, and return its offset, size and checksum. Runs in a thread."""
        if self._file is None:
            self._file, self._file_bytes = tempfile.TemporaryFile(dir=self._directory), 0  # noqa: SIM115
        data, offset = encode_message(append), self._file_bytes
        self._file_bytes += self._file.write(data)
        self._file.flush()
        if self._file_bytes // limits.SNAPSHOT_SYNC_BYTES > offset // limits.SNAPSHOT_SYNC_BYTES:
            platform.start_write_back(self._file.fileno(), 0, self._file_bytes)
        return offset, len(data), zlib.crc32(data)
