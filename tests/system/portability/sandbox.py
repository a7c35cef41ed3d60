"""Run dualmode under a seccomp filter that refuses every system call that it can do without, also in its libraries.

python sandbox.py ERRNO_NAME member [FLAGS]
"""

import ctypes
import errno
import fcntl
import socket
import sys

REFUSED = """fallocate fadvise64 readahead sync_file_range madvise mlock mlockall statfs fstatfs getrlimit setrlimit
prlimit64 getrusage sysinfo times prctl memfd_create sched_getaffinity sched_setscheduler setpriority ioprio_set
getcpu membarrier io_uring_setup pidfd_open copy_file_range sendfile fchmod"""
#: A system call, the index of an argument, and the value for which it is refused.
REFUSED_WITH_ARGUMENT = [
    ("setsockopt", 1, socket.IPPROTO_TCP),
    ("setsockopt", 1, socket.IPPROTO_IPV6),
    ("setsockopt", 2, socket.SO_KEEPALIVE),
    ("getsockopt", 1, socket.IPPROTO_TCP),
    ("fcntl", 1, fcntl.F_OFD_SETLK),
]
ALLOW, FAIL, EQUALS = 0x7FFF0000, 0x50000, 4


class Comparison(ctypes.Structure):
    """libseccomp's `scmp_arg_cmp`."""

    _fields_ = (("index", ctypes.c_uint), ("op", ctypes.c_int), ("value", ctypes.c_uint64), ("_", ctypes.c_uint64))


def refuse_optional_calls(code):
    """Make the optional system calls of this process fail with the errno `code`."""
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ALLOW))

    def refuse(name, *comparisons):
        number = library.seccomp_syscall_resolve_name(name.encode())
        array = (Comparison * len(comparisons))(*comparisons)
        assert library.seccomp_rule_add_array(rules, FAIL | code, number, len(array), array) == 0, name

    for name in REFUSED.split():
        refuse(name)
    for name, index, value in REFUSED_WITH_ARGUMENT:
        refuse(name, Comparison(index, EQUALS, value))
    assert library.seccomp_load(rules) == 0


def hide_kernel_files(event, arguments):
    """Make Python code fail to read /proc and /sys, as if they were not mounted."""
    if event in ("open", "os.listdir") and str(arguments[0]).startswith(("/proc/", "/sys/", "/dev/fd")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])


if __name__ == "__main__":
    refuse_optional_calls(getattr(errno, sys.argv.pop(1)))
    sys.addaudithook(hide_kernel_files)
    from dualmode.main import console

    console()
