"""A spool keeps its bytes in a private file while it can, and continues with a window otherwise."""

import errno
import os
import random
import threading
import weakref
from functools import partial

import pytest

from dualmode.proxy.sharing import spool as spool_module
from dualmode.proxy.sharing.spool import Spool, SpoolSpace, temporary_directories
from dualmode.runtime import cgroups
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.harness.waiting import until


def new_spool(space):
    return Spool(space, Account(MemoryBudget(), "test:1"))


async def test_the_file_has_no_name_is_private_and_closes_with_its_spool(tmp_path):
    spool = new_spool(SpoolSpace([str(tmp_path / "missing"), str(tmp_path)], 100))
    await spool.append(b"secret")
    status = os.fstat(spool._file.descriptor)
    assert (status.st_nlink, status.st_mode & 0o77, spool.window, spool.read(1, 100)) == (0, 0, b"", b"ecret")
    file = weakref.ref(spool._file)
    spool.close()
    await until(lambda: file() is None)


def stored(spool):
    return os.pread(spool._file.descriptor, 10_000, 0)


async def test_the_disk_learns_nothing_about_the_bytes(tmp_path):
    space = SpoolSpace([str(tmp_path)], 10_000)
    first, second = new_spool(space), new_spool(space)
    for spool in (first, first, second, second):
        await spool.append(b"a secret of 32 bytes, repeatedly")
    blocks = [stored(spool)[start : start + 16] for spool in (first, second) for start in range(0, 64, 16)]
    assert len(set(blocks)) == 8
    assert b"secret" not in stored(first)


async def test_reserved_space_does_not_show_the_key_stream(tmp_path):
    spool = new_spool(SpoolSpace([str(tmp_path)], 100))
    assert await spool.reserve(32)
    assert stored(spool) == bytes(32)


async def test_spare_memory_can_be_reserved_without_a_file():
    spool = new_spool(SpoolSpace())
    assert await spool.reserve(32)
    assert not spool.has_file_space


async def test_any_part_of_the_file_reads_as_it_was_appended(tmp_path):
    rng, spool, whole = random.Random(0), new_spool(SpoolSpace([str(tmp_path)], 10_000)), b""
    for _ in range(30):
        data = rng.randbytes(rng.randint(1, 70))
        await spool.reserve(rng.randint(1, 90))
        await spool.append(data)
        whole += data
    assert spool.has_file_space
    for offset in range(len(whole)):
        size_bytes = rng.randint(1, 50)
        assert spool.read(offset, size_bytes) == whole[offset : offset + size_bytes]


async def test_all_spools_share_one_limit(tmp_path):
    space = SpoolSpace([str(tmp_path)], 10)
    first, second = new_spool(space), new_spool(space)
    for spool, data in ((first, b"abcd"), (second, b"efgh"), (first, b"ijkl")):
        await spool.append(data)
    assert (first.window, first.read(2, 100), first.read(5, 2), space.used_bytes) == (b"ijkl", b"cd", b"jk", 8)


@pytest.mark.parametrize("is_hung", [False, True], ids=["full", "hung"])
async def test_a_failing_disk_loses_nothing(tmp_path, monkeypatch, is_hung):
    spool, may_return = new_spool(SpoolSpace([str(tmp_path)], 100)), threading.Event()
    await spool.append(b"abcd")

    def fail(*_):
        may_return.wait(60 * is_hung)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", fail)
    monkeypatch.setattr(spool_module, "WRITE_TIMEOUT_SECONDS", 0.01 if is_hung else 60)
    await spool.append(b"efgh")
    may_return.set()
    assert (spool.read(0, 100), spool.read(4, 100), spool.has_file_space) == (b"abcd", b"efgh", False)


async def test_a_hung_disk_holds_only_one_thread(tmp_path, monkeypatch):
    space, may_return, threads = SpoolSpace([str(tmp_path)], 100), threading.Event(), []

    def hang(*_):
        threads.append(threading.current_thread())
        may_return.wait(60)
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pwrite", hang)
    monkeypatch.setattr(spool_module, "WRITE_TIMEOUT_SECONDS", 0.1)
    for _ in range(3):
        await new_spool(space).append(b"abcd")
    count = len(threads)
    may_return.set()
    await until(lambda: not space.writer.borrowed_tokens)
    assert count <= 1


def test_a_directory_in_memory_is_not_used(tmp_path, monkeypatch):
    (tmp_path / "proc/self").mkdir(parents=True)
    mounts = {"/": "ext4", "/tmp": "tmpfs", "/tmp/a\\040disk": "xfs"}
    lines = [f"1 1 0:1 / {point} rw - {kind} none rw\n" for point, kind in mounts.items()]
    (tmp_path / "proc/self/mountinfo").write_text("".join(lines))
    monkeypatch.setattr(cgroups, "is_in_memory", partial(cgroups.is_in_memory, root=tmp_path))
    found = [temporary_directories({"TMPDIR": named}) for named in ("", "/tmp/own", "/tmp/a disk/own")]
    assert found == [["/var/tmp"], [], ["/tmp/a disk/own"]]
