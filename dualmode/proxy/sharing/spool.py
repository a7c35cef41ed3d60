"""The storage of a large watch response: a temporary file, and after it a window in memory.

A spool is a sequence of bytes that grows at its end. The bytes go to an unlinked file that only this process can open.
From the first append that the file cannot take, they go to a *window*, which grows while there is spare memory.

A disk keeps the blocks of a deleted file, so each file is encrypted with its own key, which exists only in memory.

Files are written in a thread, because the kernel throttles writes to a slow disk. They are read on the event loop,
normally from the page cache.
"""

from __future__ import annotations

import os
import tempfile
import weakref
from collections.abc import Mapping, Sequence
from typing import Final

import trio

from dualmode.runtime import cgroups, log
from dualmode.runtime.log_limiter import LogLimiter
from dualmode.runtime.memory_budget import Account

#: How long a response waits for the disk before it continues without its file.
WRITE_TIMEOUT_SECONDS: Final = 10.0
_USUAL_DIRECTORIES: Final = ("/tmp", "/var/tmp")  # noqa: S108 - the files have no names
_AES_BLOCK_BYTES: Final = 16
_SET_DIRECTORY: Final = "set TMPDIR to a writable directory on a disk with free space"

_log = log.get("proxy")


def temporary_directories(environment: Mapping[str, str]) -> list[str]:
    """Return the directories to try for a file. Those in memory are left out, because they count toward its limit."""
    named = environment.get("TMPDIR")
    return [one for one in ((named,) if named else _USUAL_DIRECTORIES) if not cgroups.is_in_memory(one)]


class SpoolSpace:
    """The disk space that all spools of a process share: up to `limit_bytes` in the first usable directory."""

    def __init__(self, directories: Sequence[str] = (), limit_bytes: int = 0) -> None:
        self.directories = directories
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.writer = trio.CapacityLimiter(1)
        self._warnings = LogLimiter()

    def report(self, problem: str) -> None:
        """Log why a response continues without its file, unless the operator has turned the files off."""
        if self.limit_bytes and self._warnings.take(trio.current_time()) is not None:
            _log.warning(
                "cannot keep a large watch response in a temporary file, so its slowest client may delay others",
                reason=problem,
            )


class _File:
    """A file that its first write creates. It closes with its last reference, which an abandoned write may hold."""

    def __init__(self, directories: Sequence[str]) -> None:
        self._directories = directories
        self._key = b""
        self.descriptor = -1

    def apply_key_stream(self, data: bytes, offset: int) -> bytes:
        """Encrypt or decrypt the bytes at `offset`. Encrypting two contents at one offset would reveal both."""
        # Most proxies never create a file, and `cryptography` is slow to import.
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

        block, skipped_bytes = divmod(offset, _AES_BLOCK_BYTES)
        stream = Cipher(algorithms.AES(self._key), modes.CTR(block.to_bytes(_AES_BLOCK_BYTES, "big"))).encryptor()
        stream.update(bytes(skipped_bytes))
        return stream.update(data)

    def write(self, data: bytes | None, size_bytes: int, offset: int) -> str:
        """Write `data` at `offset`, or only occupy `size_bytes` there. Return the problem, or an empty string."""
        if self.descriptor < 0 and (problem := self._create()):
            return problem
        left = memoryview(bytes(size_bytes) if data is None else self.apply_key_stream(data, offset))
        try:
            while left:
                written_bytes = os.pwrite(self.descriptor, left, offset)
                left, offset = left[written_bytes:], offset + written_bytes
        except OSError as error:
            return f"{error.strerror}; {_SET_DIRECTORY}"
        return ""

    def _create(self) -> str:
        problems = []
        for directory in self._directories:
            try:
                file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
            except OSError as error:
                problems.append(f"{directory}: {error.strerror}")
            else:
                self.descriptor, self._key = file.fileno(), os.urandom(32)
                weakref.finalize(self, file.close)
                return ""
        return f"{', '.join(problems) or 'the temporary directory is in memory'}; {_SET_DIRECTORY}"


class Spool:
    """The bytes of one response. `account` pays for the window. `close` must be called in the end."""

    def __init__(self, space: SpoolSpace, account: Account) -> None:
        self._space = space
        self._file: _File | None = _File(space.directories)
        #: The part of the space that the file has taken.
        self._taken_bytes = 0
        self._budget = account.budget
        #: The charges for the part of the window that is in spare memory, and for the append that has filled it.
        self._spare, self._excess = account.standing.take(0), account.responses.take(0)
        self.window = bytearray()
        self.size_bytes = 0
        #: Whether the file has taken every append, and whether the spare memory has failed to take one too.
        self.has_file_space, self.is_paced = True, False

    @property
    def is_window_full(self) -> bool:
        """Whether the window must be dropped before the next append."""
        return self._excess.size_bytes > 0

    async def reserve(self, size_bytes: int) -> bool:
        """Make room for the next append in the file or in spare memory, and return whether that succeeded."""
        return await self._write(None, size_bytes) or self._widen(size_bytes)

    async def append(self, data: bytes) -> None:
        """Add `data` to the file, or else to the window, which must not be full."""
        if not await self._write(data, len(data)):
            self._excess.resize(0 if self._widen(len(data)) else len(data))
            self.window += data
        self.size_bytes += len(data)

    def _widen(self, size_bytes: int) -> bool:
        has_file = self._file is not None and self._file.descriptor >= 0
        spare_bytes = self._budget.spare_bytes + (0 if has_file else self._budget.cipher_bytes)
        if len(self.window) + size_bytes > self._spare.size_bytes + max(spare_bytes, 0):
            self.is_paced = True
            return False
        self._spare.resize(len(self.window) + size_bytes)
        return True

    async def _write(self, data: bytes | None, size_bytes: int) -> bool:
        if self._file is None or not self.has_file_space:
            return False
        space, more_bytes = self._space, max(self.size_bytes + size_bytes - self._taken_bytes, 0)
        problem = "the files have reached their limit; raise --max-temp-file-bytes"
        if space.used_bytes + more_bytes <= space.limit_bytes:
            space.used_bytes += more_bytes
            self._taken_bytes += more_bytes
            problem = f"the disk has not completed a write in {WRITE_TIMEOUT_SECONDS:g} s"
            with trio.move_on_after(WRITE_TIMEOUT_SECONDS):
                problem = await trio.to_thread.run_sync(
                    self._file.write, data, size_bytes, self.size_bytes, abandon_on_cancel=True, limiter=space.writer
                )
        if problem:
            self.has_file_space = False
            space.report(problem)
        return not problem

    def read(self, offset: int, most_bytes: int) -> bytes:
        """Return 1 to `most_bytes` bytes from `offset`, which must not be in a dropped window. Raises OSError."""
        in_window = offset - (self.size_bytes - len(self.window))
        if in_window >= 0:
            return bytes(self.window[in_window : in_window + most_bytes])
        assert self._file is not None, "the spool is open"
        if data := os.pread(self._file.descriptor, min(most_bytes, -in_window), offset):
            return self._file.apply_key_stream(data, offset)
        raise OSError("the file is shorter than what was written to it")

    def drop_window(self) -> None:
        """Free the window. No reader may need any of the bytes so far."""
        self.window.clear()
        self._spare.resize(0)
        self._excess.resize(0)

    def close(self) -> None:
        """Free the file and the window."""
        self.drop_window()
        self._space.used_bytes -= self._taken_bytes
        self._file, self._taken_bytes = None, 0
