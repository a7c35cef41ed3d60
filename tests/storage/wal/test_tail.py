"""A start makes the log durable, including pages that the kernel dropped after a failed sync.

The simulated disk tracks the pages that a sync has written. As on Linux, a failed sync marks them clean: they can still
be read, but no later sync writes them.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from dualmode.errors import StorageError
from dualmode.storage.wal import LogEntry, WriteAheadLog

PAGE = 4096
SEGMENT_BYTES = 1 << 20


class PageCacheDisk:
    """A fake disk behind `os`; `cut_power` keeps only the data that reached the disk."""

    def __init__(self) -> None:
        self.fails = False
        self._dirty: dict[int, set[int]] = {}
        self._written: dict[int, dict[int, bytes]] = {}
        self._pwrite, self._ftruncate = os.pwrite, os.ftruncate

    def _pages(self, descriptor: int) -> set[int]:
        return self._dirty.setdefault(os.fstat(descriptor).st_ino, set())

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        written = self._pwrite(descriptor, data, offset)
        self._pages(descriptor).update(range(offset // PAGE, (offset + written - 1) // PAGE + 1))
        return written

    def ftruncate(self, descriptor: int, size: int) -> None:
        self._ftruncate(descriptor, size)
        self._pages(descriptor).add(size // PAGE)

    def sync(self, descriptor: int) -> None:
        pages = self._pages(descriptor)
        if self.fails:
            pages.clear()
            raise OSError(errno.EIO, "Input/output error")
        written = self._written.setdefault(os.fstat(descriptor).st_ino, {})
        if pages:
            written.update({page: os.pread(descriptor, PAGE, page * PAGE) for page in pages})
        pages.clear()

    def synced(self, path: Path) -> bool:
        return path.stat().st_ino in self._written

    def cut_power(self, directory: Path) -> None:
        for path in directory.glob("*.wal"):
            size, written = path.stat().st_size, self._written.get(path.stat().st_ino, {})
            image = bytearray(size)
            for page, content in written.items():
                image[page * PAGE : page * PAGE + len(content)] = content
            path.write_bytes(image[:size])


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Iterator[PageCacheDisk]:
    disk = PageCacheDisk()
    monkeypatch.setattr(os, "pwrite", disk.pwrite)
    monkeypatch.setattr(os, "ftruncate", disk.ftruncate)
    monkeypatch.setattr(os, "fsync", disk.sync)
    monkeypatch.setattr(os, "fdatasync", disk.sync)
    return disk


def entries(first: int, last: int, term: int = 1) -> list[LogEntry]:
    return [LogEntry(0, term, index, b"d" * 900) for index in range(first, last + 1)]


def open_log(directory: Path) -> tuple[WriteAheadLog, list[LogEntry]]:
    log, recovered = WriteAheadLog.open(directory, segment_bytes=SEGMENT_BYTES)
    return log, recovered.entries


@pytest.mark.parametrize("moves_commit", [False, True])
@pytest.mark.parametrize("batches", [0, 1, 5])
def test_reopening_rewrites_the_pages_of_a_failed_sync_so_that_they_survive_a_power_failure(
    tmp_path: Path, disk: PageCacheDisk, batches: int, moves_commit: bool
) -> None:
    directory = tmp_path / "wal"
    WriteAheadLog.create(directory, b"", SEGMENT_BYTES).close()
    log, _ = open_log(directory)
    last = 0
    for _ in range(batches):
        log.append(entries(last + 1, last + 40), (1, 1, last))
        log.sync()
        last += 40
    log.append(entries(last + 1, last + 30), (1, 1, last) if moves_commit else None)
    disk.fails = True
    with pytest.raises(StorageError, match="on disk is unknown"):
        log.sync()
    log.close()
    disk.fails = False
    log, found = open_log(directory)  # the supervisor starts the member again
    assert len(found) == last + 30
    log.append(entries(last + 31, last + 31, term=2), (2, 1, last + 30))
    log.sync()
    disk.cut_power(directory)
    log.close()
    log, found = open_log(directory)
    log.close()
    assert len(found) == last + 31


def test_opening_a_copied_log_syncs_all_its_files(tmp_path: Path, disk: PageCacheDisk) -> None:
    directory = tmp_path / "wal"
    WriteAheadLog.create(directory, b"", 1 << 16).close()
    log, _ = WriteAheadLog.open(directory, segment_bytes=1 << 16)
    for index in range(1, 120):
        log.append(entries(index, index), (1, 1, index - 1))
        log.rotate_if_full()
    log.close()
    copy = tmp_path / "copy"
    copy.mkdir()
    for path in directory.iterdir():
        (copy / path.name).write_bytes(path.read_bytes())
    WriteAheadLog.open(copy, segment_bytes=1 << 16)[0].close()
    assert len(list(copy.glob("*.wal"))) == 2
    assert all(disk.synced(path) for path in (copy, *copy.glob("*.wal")))
