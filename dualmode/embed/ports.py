"""Reserved loopback ports for embedded members.

The program keeps each port bound while the member listens on it, so that no other process can be given the port, even
while the member is down. Linux allows that with SO_REUSEADDR: several sockets may be bound, and one of them listens.
(With SO_REUSEPORT several could listen, and each would get some of the connections.)

On other systems a second socket cannot bind to the same address. There the port is released at once, and another
process could take it before the member does.
"""

from __future__ import annotations

import socket
from functools import cache


class Port:
    """A free TCP port on the loopback interface, reserved until `release`."""

    def __init__(self) -> None:
        self._socket = _reserve()
        self.number: int = self._socket.getsockname()[1]
        if not _can_share_port():
            self._socket.close()

    def url(self, scheme: str = "http") -> str:
        """Return the URL of the port."""
        return f"{scheme}://127.0.0.1:{self.number}"

    def release(self) -> None:
        """Let other processes have the port."""
        self._socket.close()


def _reserve() -> socket.socket:
    reserved = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    reserved.bind(("127.0.0.1", 0))  # Set the option afterwards, so that the kernel never picks a reserved port.
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return reserved


@cache
def _can_share_port() -> bool:
    """Return whether a server can bind to a port that is reserved."""
    with _reserve() as reserved, socket.socket(socket.AF_INET, socket.SOCK_STREAM) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            server.bind(reserved.getsockname())
        except OSError:
            return False
    return True
