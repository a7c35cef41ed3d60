"""Simulated hosts with slow disks and delayed links between them.

A host is a private network namespace. Packets between hosts are delayed, and those between a client and a host are not.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import trustme

from tests.harness.delays import Delays
from tests.harness.servers import Certificates

_CLONE_NEWNET: Final = 0x40000000
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def peer_address(host: int) -> str:
    """Return the address at which other hosts reach a host. Hosts are numbered from 0."""
    return f"10.77.0.{host + 1}"


def client_address(host: int) -> str:
    """Return the address at which clients reach a host."""
    return f"10.78.{host + 1}.2"


class Site:
    """The hosts, and a certificate that is valid for all of them.

    The thread that creates a site is in the clients' namespace until `stack` is closed.
    """

    def __init__(self, hosts: int, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory = directory
        self.tls = _make_certificates(hosts, directory)
        self._stack = stack
        self.delays = Delays(directory)
        stack.callback(_enter_namespace, self._open("/proc/thread-self/ns/net"))
        self._clients = self._new_namespace()
        self._namespaces, devices = zip(*map(self._add_host, range(hosts)), strict=True)
        links = subprocess.Popen([*self.delays.command("links"), *map(str, devices)], pass_fds=devices)
        stack.enter_context(links)
        stack.callback(links.kill)

    @contextlib.contextmanager
    def on(self, host: int) -> Iterator[None]:
        """Start processes on `host` within this block."""
        _enter_namespace(self._namespaces[host])
        try:
            yield
        finally:
            _enter_namespace(self._clients)

    def _open(self, path: str, flags: int = os.O_RDONLY) -> int:
        descriptor = os.open(path, flags)
        self._stack.callback(os.close, descriptor)
        return descriptor

    def _new_namespace(self) -> int:
        """Move this thread to a new network namespace, and return its descriptor."""
        _check(_LIBC.unshare(_CLONE_NEWNET))
        _ip("link set lo up")
        return self._open("/proc/thread-self/ns/net")

    def _add_host(self, host: int) -> tuple[int, int]:
        """Create a host, and return the descriptors of its namespace and of its TUN device."""
        namespace, device = self._new_namespace(), self._open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"peers", _IFF_TUN_NO_PI))
        _ip(
            f"address add {peer_address(host)}/24 dev peers",
            "link set peers mtu 9000 txqueuelen 5000 up",
            f"link add clients type veth peer name host{host} netns /proc/{os.getpid()}/fd/{self._clients}",
            f"address add {client_address(host)}/24 dev clients",
            "link set clients up",
        )
        _enter_namespace(self._clients)
        _ip(f"address add 10.78.{host + 1}.1/24 dev host{host}", f"link set host{host} up")
        return namespace, device


def _make_certificates(hosts: int, directory: Path) -> Certificates:
    """Create one certificate, and use it for servers, peers and clients."""
    authority = trustme.CA()
    addresses = [*map(peer_address, range(hosts)), *map(client_address, range(hosts)), "127.0.0.1"]
    issued = authority.issue_cert(*addresses, common_name="member")
    ca, certificate, key = (directory / f"{name}.pem" for name in ("ca", "certificate", "key"))
    authority.cert_pem.write_to_path(ca)
    issued.cert_chain_pems[0].write_to_path(certificate)
    issued.private_key_pem.write_to_path(key)
    return Certificates(ca, *[certificate, key] * 4)


def _ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def _enter_namespace(descriptor: int) -> None:
    _check(_LIBC.setns(descriptor, _CLONE_NEWNET))


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), f"cannot switch network namespaces: {os.strerror(ctypes.get_errno())}")
