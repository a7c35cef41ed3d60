"""The count of the bytes that the peer of a TCP connection has acknowledged."""

import socket

import pytest

from dualmode.runtime.platform import acknowledged_bytes
from tests.harness.waiting import eventually


def test_the_count_follows_what_the_peer_has_received():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sender:
        if (before := acknowledged_bytes(sender)) is None:
            pytest.skip("this system does not report it")
        sender.sendall(bytes(1234))
        eventually(lambda: acknowledged_bytes(sender) == before + 1234, "the bytes are acknowledged")


def test_a_unix_socket_has_no_count():
    with socket.socket(socket.AF_UNIX) as sock:
        assert acknowledged_bytes(sock) is None
