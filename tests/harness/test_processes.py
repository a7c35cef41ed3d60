"""`free_port` gives each port to only one caller, which can listen on it."""

import socket
import sys

import pytest

from tests.harness.processes import free_port


@pytest.mark.skipif(sys.platform != "linux", reason="ports are held on Linux only")
def test_free_port_reserves_a_port_against_plain_binds_but_lets_a_server_listen() -> None:
    port = free_port()
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))
    with socket.create_server(("127.0.0.1", port)) as server, socket.create_connection(("127.0.0.1", port)) as client:
        accepted, address = server.accept()
        accepted.close()
        assert address == client.getsockname()
