"""Binding of sockets, and the error message for each way in which it fails."""

import os
import socket
from pathlib import Path

import pytest

from dualmode.edge.address import ListenSocket, listen_sockets
from dualmode.edge.listener import TCP_KEEPALIVE_SECONDS, bind, bind_all
from dualmode.errors import StartError
from tests.harness.processes import free_port


def listen_socket_of(url: str) -> ListenSocket:
    """Return the listen socket of one URL."""
    return listen_sockets([url])[0]


def test_port_zero_is_bound_to_a_real_port_that_accepts_connections() -> None:
    listener = bind(listen_socket_of("http://127.0.0.1:0"))
    try:
        assert listener.listen_socket.target.port > 0
        assert not listener.sock.getblocking()
        socket.create_connection(("127.0.0.1", listener.listen_socket.target.port), timeout=2).close()
    finally:
        listener.close()


def test_the_error_for_a_port_in_use_names_the_url() -> None:
    first = bind(listen_socket_of("http://127.0.0.1:0"))
    try:
        with pytest.raises(StartError, match=f"http://127.0.0.1:{first.listen_socket.target.port}: .*already in use"):
            bind(listen_socket_of(str(first.listen_socket.target)))
    finally:
        first.close()


def test_reuse_port_lets_two_sockets_share_a_port() -> None:
    first = bind(listen_socket_of("http://127.0.0.1:0"), reuse_port=True)
    try:
        bind(listen_socket_of(str(first.listen_socket.target)), reuse_port=True).close()
    finally:
        first.close()


def test_a_port_can_be_rebound_while_connections_are_in_time_wait() -> None:
    listener = bind(listen_socket_of("http://127.0.0.1:0"))
    client = socket.create_connection(("127.0.0.1", listener.listen_socket.target.port), timeout=2)
    listener.sock.setblocking(True)
    server, _ = listener.sock.accept()
    server.close()  # the side that closes first keeps the pair in TIME_WAIT
    client.close()
    listener.close()
    bind(listen_socket_of(str(listener.listen_socket.target))).close()


@pytest.mark.parametrize("host", ["127.0.0.1", "[::]"])
def test_connections_have_the_options_of_their_listener(host: str) -> None:
    """The server relies on inheritance and does not set the options again."""
    listener = bind(listen_socket_of(f"http://{host}:0"))
    listener.sock.setblocking(True)
    with socket.create_connection(("127.0.0.1", listener.listen_socket.target.port), timeout=2):
        server, _ = listener.sock.accept()
    with server:
        assert server.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert server.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            assert server.getsockopt(socket.IPPROTO_TCP, option) == TCP_KEEPALIVE_SECONDS
    listener.close()


def test_non_local_and_unresolvable_addresses_are_refused() -> None:
    with pytest.raises(StartError, match="no such address"):
        bind(listen_socket_of("http://192.0.2.1:0"))
    with pytest.raises(StartError, match="cannot be resolved"):
        bind(listen_socket_of("http://name.invalid:0"))


def test_a_failed_bind_releases_the_sockets_bound_before_it() -> None:
    taken = bind(listen_socket_of("http://127.0.0.1:0"))
    free = bind(listen_socket_of("http://127.0.0.1:0"))
    free.close()
    try:
        with pytest.raises(StartError):
            bind_all([free.listen_socket, taken.listen_socket])
        bind(free.listen_socket).close()
    finally:
        taken.close()


def test_a_unix_socket_is_created_and_removed(tmp_path: Path) -> None:
    path = tmp_path / "s"
    listener = bind(listen_socket_of(f"unix://{path}"))
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
    listener.close()
    assert not path.exists()
    listener.close()


def test_a_stale_socket_file_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s"
    bind(listen_socket_of(f"unix://{path}")).sock.close()  # as if the process had died
    assert path.exists()
    bind(listen_socket_of(f"unix://{path}")).close()


def test_a_socket_file_with_a_listener_is_in_use(tmp_path: Path) -> None:
    path = tmp_path / "s"
    first = bind(listen_socket_of(f"unix://{path}"))
    try:
        with pytest.raises(StartError, match="already in use"):
            bind(listen_socket_of(f"unix://{path}"))
        assert path.exists()
    finally:
        first.close()


def test_a_file_that_is_not_a_socket_is_not_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s"
    path.write_text("precious")
    with pytest.raises(StartError, match="not a socket"):
        bind(listen_socket_of(f"unix://{path}"))
    assert path.read_text() == "precious"


def test_a_socket_file_of_another_listener_is_not_removed(tmp_path: Path) -> None:
    path = tmp_path / "s"
    first = bind(listen_socket_of(f"unix://{path}"))
    os.unlink(path)
    second = bind(listen_socket_of(f"unix://{path}"))
    first.close()
    assert path.exists()
    second.close()


def test_the_error_for_an_invalid_unix_socket_path_states_the_cause(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="directory does not exist"):
        bind(listen_socket_of(f"unix://{tmp_path}/none/s"))
    with pytest.raises(StartError, match="too long"):
        bind(listen_socket_of(f"unix://{tmp_path}/{'x' * 200}"))


def test_one_socket_serves_both_schemes() -> None:
    listeners = bind_all(listen_sockets(["http://127.0.0.1:0"]))
    target = listeners[0].listen_socket.target
    listeners[0].close()
    both = bind_all(listen_sockets([f"http://{target.address}", f"https://{target.address}"]))
    try:
        assert len(both) == 1
    finally:
        both[0].close()


def has_ipv6_loopback() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6_loopback(), reason="this machine has no IPv6")


@needs_ipv6
@pytest.mark.parametrize("percent", ["%25", "%"])
def test_the_zone_of_a_link_local_address_names_an_interface(percent: str) -> None:
    """The address is resolved, and refused only because the loopback interface does not have it."""
    [(_, loopback), *_] = socket.if_nameindex()
    with pytest.raises(StartError, match="no such address"):
        bind(listen_socket_of(f"http://[fe80::1234{percent}{loopback}]:0"))


@needs_ipv6
def test_the_ipv4_wildcard_also_accepts_ipv6() -> None:
    listener = bind(listen_socket_of("http://0.0.0.0:0"))
    try:
        assert listener.listen_socket.target.host == "0.0.0.0"
        assert listener.sock.getsockname()[0] == "::"
        assert not listener.sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    finally:
        listener.close()


@needs_ipv6
def test_the_ipv4_wildcard_binds_only_ipv4_if_an_ipv6_url_has_the_same_port() -> None:
    port = free_port()
    listeners = bind_all(listen_sockets([f"http://0.0.0.0:{port}", f"https://[::1]:{port}"]))
    families = [listener.sock.family for listener in listeners]
    for listener in listeners:
        listener.close()
    assert families == [socket.AF_INET, socket.AF_INET6]
