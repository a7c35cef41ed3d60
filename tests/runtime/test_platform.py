"""The platform layer behaves alike on every system. tests/system/portability also runs this file on the fallbacks."""

import errno
import fcntl
import os
import resource
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from dualmode.runtime import platform


def test_a_lock_excludes_another_open_file_of_the_same_process(tmp_path):
    with open(tmp_path / "wal", "wb") as first, open(tmp_path / "wal", "wb") as second:
        platform.lock_file(first.fileno())
        with pytest.raises(BlockingIOError):
            platform.lock_file(second.fileno())


def test_the_soft_limit_on_open_files_is_raised_to_the_hard_limit():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft - 1, hard))
    try:
        platform.raise_descriptor_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == (soft - 1 if hard == resource.RLIM_INFINITY else hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_allocation_extends_a_file_and_keeps_its_content(tmp_path):
    with open(tmp_path / "wal", "wb", buffering=0) as file:
        file.write(b"abc")
        platform.allocate(file.fileno(), 4096)
    assert (tmp_path / "wal").read_bytes() == b"abc".ljust(4096, b"\0")


@pytest.mark.parametrize("sync", [platform.sync_file, platform.sync_data])
def test_a_failed_full_sync_is_not_retried_as_a_weaker_one(sync, tmp_path, monkeypatch):
    """An I/O error from macOS's F_FULLFSYNC must be raised, and not hidden by falling back to fsync."""

    def fail(descriptor, command):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    with open(tmp_path / "wal", "wb") as file, pytest.raises(OSError, match="Input/output"):
        sync(file.fileno())


def test_a_private_copy_can_be_read_repeatedly():
    """`private_copy` returns the path of a temporary file with this content that only this user can read."""
    copy = Path(platform.private_copy(b"key"))
    assert [copy.read_bytes(), copy.read_bytes()] == [b"key", b"key"]


def test_every_ready_socket_is_reported_eventually():
    """`poll(0, 2)` returns at most 2 events without waiting, so three calls must cover all 6 sockets."""
    with closing(platform.new_poll_set()) as poll_set, ExitStack() as stack:
        descriptors = set()
        for _ in range(6):
            near, far = map(stack.enter_context, socket.socketpair())
            far.send(b"x")
            poll_set.register(near.fileno(), platform.READABLE)
            descriptors.add(near.fileno())
        assert platform.wait_readable(poll_set.fileno(), 0)
        assert {descriptor for _ in range(3) for descriptor, _ in poll_set.poll(0, 2)} == descriptors


def test_the_descriptor_of_a_closed_socket_can_be_registered_again():
    with closing(platform.new_poll_set()) as poll_set:
        for _ in range(2):
            near, far = socket.socketpair()
            with near, far:
                poll_set.register(near.fileno(), platform.READABLE)
                far.send(b"x")
                assert [descriptor for descriptor, _ in poll_set.poll(0, 10)] == [near.fileno()]


def failing(code):
    """Return a stand-in for a system call that fails with the errno `code`."""

    def fail(*_):
        raise OSError(code, os.strerror(code))

    return fail


@pytest.mark.parametrize("size_bytes", [0, 4, 55])
def test_a_short_tcp_info_reports_nothing(size_bytes):
    """QEMU returns 4 bytes. The first one says that the peer has closed its half."""
    assert platform.half_closed_idle_seconds(SimpleNamespace(getsockopt=lambda *_: b"\x08" * size_bytes)) is None


def test_a_lock_still_excludes_where_open_file_locks_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.EINVAL))
    test_a_lock_excludes_another_open_file_of_the_same_process(tmp_path)


def test_a_private_copy_does_not_need_memory_files(monkeypatch):
    monkeypatch.setattr(os, "memfd_create", failing(errno.EPERM), raising=False)
    test_a_private_copy_can_be_read_repeatedly()


def test_an_infinite_limit_on_open_files_is_a_large_number(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY,) * 2)
    assert platform.descriptor_limit() > 1_000_000


def test_a_failing_disk_is_not_mistaken_for_a_missing_feature(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "statvfs", failing(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        platform.disk_status(tmp_path)


def test_refused_keepalive_options_are_not_passed_to_libraries(monkeypatch):
    assert (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1) in platform.keepalive_options(30)
    monkeypatch.setattr(socket.socket, "setsockopt", failing(errno.ENOPROTOOPT))
    assert platform.keepalive_options(30) == []


@pytest.mark.parametrize(("soft", "raised"), [(256, 10240), (65536, 65536)])
def test_a_refused_infinite_limit_on_open_files_falls_back_to_a_finite_one(monkeypatch, soft, raised):
    limits = [(soft, resource.RLIM_INFINITY)]

    def set_as_on_macos(_, wanted):
        if wanted[0] == resource.RLIM_INFINITY:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_as_on_macos)
    platform.raise_descriptor_limit()
    assert platform.descriptor_limit() == raised


@pytest.mark.slow
@pytest.mark.parametrize("words", ["ctl --help", "ctl lock --help", "backup take --help"])
def test_help_needs_none_of_the_signals_that_windows_lacks(words):
    program = "import signal; del signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2; "
    program += "from dualmode.main import console; console()"
    result = subprocess.run([sys.executable, "-c", program, *words.split()], capture_output=True, timeout=120)
    assert (result.returncode, result.stderr) == (0, b"")


@pytest.mark.parametrize(
    ("fixed", "wanted", "is_refused"), [(0o600, 0o600, False), (0o777, 0o644, False), (0o640, 0o600, True)]
)
def test_a_share_with_fixed_modes_is_refused_only_for_a_secret(tmp_path, monkeypatch, fixed, wanted, is_refused):
    def refuse(*_):
        raise PermissionError(errno.EPERM, "Operation not permitted")

    with open(tmp_path / "file", "wb") as file:
        os.fchmod(file.fileno(), fixed)
        monkeypatch.setattr(os, "fchmod", refuse)
        with pytest.raises(PermissionError) if is_refused else nullcontext():
            platform.set_mode(file.fileno(), wanted)
