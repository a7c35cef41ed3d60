"""Hide Linux-only features from dualmode, in every Python process that has this directory on its PYTHONPATH.

Libraries still see them, because trio and psutil choose their implementation by the name of the system.
"""

import ctypes
import fcntl
import os
import select
import signal
import socket
import sys
import time

LINUX_ONLY = {
    os: "fdatasync posix_fallocate posix_fadvise memfd_create pidfd_open sched_getaffinity O_TMPFILE eventfd pipe2",
    fcntl: "F_OFD_SETLK",
    select: "epoll EPOLLIN EPOLLOUT EPOLLRDHUP EPOLLHUP EPOLLERR POLLRDHUP",
    signal: "pidfd_send_signal",
    socket: "SOCK_SEQPACKET SOCK_CLOEXEC SOCK_NONBLOCK TCP_KEEPIDLE TCP_INFO TCP_USER_TIMEOUT TCP_QUICKACK SO_PEERCRED",
    time: "CLOCK_BOOTTIME",
}


def is_dualmode(frame):
    return frame.f_globals.get("__name__", "").startswith("dualmode.")


def hide(module, names):
    """Make the attributes raise AttributeError for dualmode. The module's own functions still find them."""

    class Hiding(type(module)):
        def __getattribute__(self, name):
            if name in names and is_dualmode(sys._getframe(1)):
                raise AttributeError(f"{name} exists only on Linux")
            return super().__getattribute__(name)

    module.__class__ = Hiding


def refuse_proc(event, arguments):
    if event in ("open", "os.listdir") and str(arguments[0]).startswith("/proc/") and is_dualmode(sys._getframe(1)):
        raise FileNotFoundError(arguments[0])


def find_function(library, name, find=ctypes.CDLL.__getattr__):
    if name in ("prctl", "sync_file_range"):
        raise AttributeError(f"{name} exists only on Linux")
    return find(library, name)


for hidden_module, hidden_names in LINUX_ONLY.items():
    hide(hidden_module, frozenset(hidden_names.split()))
sys.addaudithook(refuse_proc)
ctypes.CDLL.__getattr__ = find_function
fcntl.F_FULLFSYNC = 51  # macOS's number. Linux refuses it with EINVAL, as a network file system does on macOS.
