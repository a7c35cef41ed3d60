"""The blocking driver's connection to a name with several addresses."""

import select
import socket
import sys
from types import SimpleNamespace

import pytest

from dualmode.client.drivers import dialling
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


@pytest.fixture
def opened(monkeypatch):
    """The sockets that the test's subject creates. Holding them keeps the garbage collector from closing them."""
    sockets = []

    def create(*arguments):
        sockets.append(socket.socket(*arguments))
        return sockets[-1]

    monkeypatch.setattr(dialling, "socket", SimpleNamespace(**vars(socket) | {"socket": create}))
    return sockets


@pytest.mark.parametrize("has_poll", [True, False])
def test_only_the_connected_socket_stays_open(silent, refusing, opened, tmp_path, monkeypatch, has_poll):
    if not has_poll:
        monkeypatch.delattr(select, "poll")
    missing = socket.AF_UNIX, str(tmp_path / "missing")
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        connect_to_any([silent, missing, refusing, address_of(server)], 60) as sock,
    ):
        assert (len(opened), [one for one in opened if one.fileno() >= 0]) == (4, [sock])
        assert not sock.getblocking()


def test_no_socket_stays_open_after_a_timeout_and_every_address_is_tried(silent, opened):
    with pytest.raises(TimeoutError):
        connect_to_any([silent] * 3, 1e-6)
    assert [one.fileno() for one in opened] == [-1] * 3


@pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse such a connection")
def test_a_unix_socket_with_a_full_queue_is_not_taken_for_connected(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("socket")
        server.listen(0)
        with connect_to_any([address_of(server)], 60), pytest.raises(BlockingIOError):
            connect_to_any([address_of(server)], 60)
