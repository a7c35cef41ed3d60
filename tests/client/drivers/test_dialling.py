"""The blocking driver's connection to a name with several addresses."""

import socket
import sys

import pytest

from dualmode.client.drivers.dialling import alternating, connect_to_any


def address_of(sock):
    return sock.family, sock.getsockname()


@pytest.fixture
def silent():
    """An address that drops connection attempts, because its queue is full."""
    if sys.platform != "linux":
        pytest.skip("only Linux is known to drop them")
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        yield address_of(server)


@pytest.fixture
def refusing():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield address_of(sock)


def test_a_silent_address_does_not_get_a_share_of_the_timeout(silent, refusing):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        connect_to_any([silent, refusing, address_of(server)], 86_400) as sock,
    ):
        assert sock.getpeername() == server.getsockname()


def test_the_attempt_that_ends_last_decides_the_error(silent, refusing):
    with pytest.raises(TimeoutError):
        connect_to_any([silent, refusing], 0.02)
    with pytest.raises(ConnectionRefusedError):
        connect_to_any([refusing, refusing], 60)


def test_the_other_family_is_tried_second():
    addresses = [(socket.AF_INET6, "a"), (socket.AF_INET6, "b"), (socket.AF_INET6, "c"), (socket.AF_INET, "d")]
    assert [address for _, address in alternating(addresses)] == ["a", "d", "b", "c"]
