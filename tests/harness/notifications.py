"""A stand-in for systemd's notification socket."""

import socket
import uuid
from contextlib import contextmanager

EXTENSION = b"EXTEND_TIMEOUT_USEC=600000000"


@contextmanager
def receiving_notifications(monkeypatch):
    """Set NOTIFY_SOCKET, and yield a function that returns the notifications since its last call."""
    address = f"dualmode-test-{uuid.uuid4()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{address}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"\0{address}")
        receiver.setblocking(False)

        def take():
            found = []
            while True:
                try:
                    found.append(receiver.recv(4096))
                except BlockingIOError:
                    return found

        yield take
