"""Binding of TCP and Unix listening sockets, with errors that name the cause."""

from __future__ import annotations

import errno
import os
import socket
import stat
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Final

import trio

from dualmode.edge.address import ListenSocket
from dualmode.errors import StartError
from dualmode.runtime import log, platform
from dualmode.urls import Url

#: The length of the kernel's accept queue, sized for many clients that reconnect together.
LISTEN_BACKLOG: Final = 1024
#: The interval of TCP keepalive probes on idle connections, as in etcd. They detect peers that have vanished.
TCP_KEEPALIVE_SECONDS: Final = 30

_ANY_IPV4: Final = "0.0.0.0"  # noqa: S104

_log = log.get("edge")

_REASONS = {
    errno.EADDRINUSE: "the address is already in use by another process",
    errno.EACCES: "permission denied (use a port above 1023, or a socket directory that this user can write to)",
    errno.EPERM: "permission denied",
    errno.EADDRNOTAVAIL: "this machine has no such address",
    errno.ENOENT: "the directory does not exist",
    errno.ENAMETOOLONG: "the path is too long",
    errno.EMFILE: "too many open files; raise the limit (ulimit -n)",
}


@dataclass(slots=True)
class Listener:
    """A bound, listening, non-blocking socket. If port 0 was requested, `listen_socket.target` has the real port."""

    listen_socket: ListenSocket
    sock: socket.socket
    #: The device and inode of a Unix socket's file, so that `close` never removes another process's file.
    identity: tuple[int, int] | None = field(default=None)

    @property
    def address(self) -> str:
        return self.listen_socket.target.address

    def close(self) -> None:
        """Stop listening, and remove a Unix socket's file unless it has been replaced."""
        self.sock.close()
        if self.identity is not None and _identity(self.listen_socket.target.path) == self.identity:
            os.unlink(self.listen_socket.target.path)
        self.identity = None


def bind_all(wanted: Iterable[ListenSocket], *, reuse_port: bool = False) -> list[Listener]:
    """Bind all sockets or none. Raises StartError naming the URL that failed."""
    wanted = list(wanted)
    ipv6_ports = {one.target.port for one in wanted if ":" in one.target.host}
    listeners: list[Listener] = []
    try:
        for listen_socket in wanted:
            adds_ipv6 = listen_socket.target.port not in ipv6_ports
            listeners.append(bind(listen_socket, reuse_port=reuse_port, adds_ipv6=adds_ipv6))
    except BaseException:
        for listener in listeners:
            listener.close()
        raise
    return listeners


def bind(listen_socket: ListenSocket, *, reuse_port: bool = False, adds_ipv6: bool = True) -> Listener:
    """Bind one socket, with SO_REUSEADDR so that a restart need not wait for old connections. Raises StartError.

    With `adds_ipv6`, 0.0.0.0 also accepts IPv6 as in Go, if the machine has IPv6 and the port is free there.
    """
    target = listen_socket.target
    try:
        if target.is_unix:
            return _bind_unix(listen_socket)
        if adds_ipv6 and target.host == _ANY_IPV4:
            with suppress(OSError):
                return _bind_tcp(listen_socket, socket.AF_INET6, ("::", target.port), reuse_port)
        return _bind_tcp(listen_socket, *_resolve(target), reuse_port)
    except OSError as error:
        reason = _REASONS.get(error.errno or 0) or error.strerror or str(error)
        raise StartError(f"cannot listen on {' and '.join(listen_socket.urls)}: {reason}") from error


def _bind_tcp(listen_socket: ListenSocket, family: int, address: tuple[object, ...], reuse_port: bool) -> Listener:
    target = listen_socket.target
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        _set_optional(sock, socket.SOL_SOCKET, "SO_REUSEADDR", 1)
        if reuse_port:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6 and target.host == _ANY_IPV4:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)  # If this fails, `bind` uses IPv4 alone.
        elif family == socket.AF_INET6:
            # As in Go, [::] accepts IPv4 too. The option has no effect on a specific IPv6 address.
            _set_optional(sock, socket.IPPROTO_IPV6, "IPV6_V6ONLY", 0)
        # Accepted connections inherit these options on Linux, which saves system calls.
        _set_optional(sock, socket.IPPROTO_TCP, "TCP_NODELAY", 1)
        keep_alive(sock)
        sock.bind(address)
        _listen(sock)
    except BaseException:
        sock.close()
        raise
    return Listener(replace(listen_socket, target=target._replace(port=sock.getsockname()[1])), sock)


def _resolve(target: Url) -> tuple[int, tuple[object, ...]]:
    """Resolve a host to one address, preferring IPv4 as Go does, so that `localhost` is 127.0.0.1."""
    # Passing a str would make Python import the IDNA tables.
    host = target.socket_host.encode()
    try:
        found = socket.getaddrinfo(host, target.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except socket.gaierror as error:
        raise StartError(f"cannot listen on {target}: {target.host!r} cannot be resolved: {error.strerror}") from error
    family, _, _, _, address = min(found, key=lambda entry: entry[0] != socket.AF_INET)
    return family, address


def _bind_unix(listen_socket: ListenSocket) -> Listener:
    path = listen_socket.target.path
    _remove_stale(listen_socket)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.bind(path)
        _listen(sock)
    except BaseException:
        sock.close()
        raise
    return Listener(listen_socket, sock, _identity(path))


def _remove_stale(listen_socket: ListenSocket) -> None:
    """Remove a socket file that no process listens on. Raises an error if the path is in use or is not a socket."""
    path = listen_socket.target.path
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise StartError(f"cannot listen on {listen_socket.urls[0]}: {path} exists and is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        outcome = probe.connect_ex(path)
    if outcome == errno.ECONNREFUSED:
        os.unlink(path)
    else:
        # A process is listening, even if its queue is full, or the socket may not be probed.
        reason = errno.EACCES if outcome == errno.EACCES else errno.EADDRINUSE
        raise OSError(reason, os.strerror(reason))


def keep_alive(sock: socket.socket | trio.socket.SocketType) -> None:
    """Enable TCP keepalive probes on a socket. Does nothing for a Unix socket."""
    if sock.family == socket.AF_UNIX:
        return
    platform.enable_keepalive(sock, TCP_KEEPALIVE_SECONDS)


def bound_writes(sock: socket.socket | trio.socket.SocketType, timeout_seconds: float) -> None:
    """Make the kernel drop the connection if the remote accepts no data for `timeout_seconds`.

    0 means never, and so does a timeout that is too long for the kernel.
    """
    if 0 < timeout_seconds * 1000 < 1 << 31 and sock.family != socket.AF_UNIX and hasattr(socket, "TCP_USER_TIMEOUT"):
        _set_optional(sock, socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", int(timeout_seconds * 1000))


def _set_optional(sock: socket.socket | trio.socket.SocketType, level: int, name: str, value: int) -> None:
    if not platform.try_socket_option(sock, level, getattr(socket, name), value):
        _warn_once(name)


@cache
def _warn_once(option: str) -> None:
    _log.warning("the system refuses a socket option; continuing without it", option=option)


def _listen(sock: socket.socket) -> None:
    sock.setblocking(False)
    sock.listen(LISTEN_BACKLOG)


def _identity(path: str) -> tuple[int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino
