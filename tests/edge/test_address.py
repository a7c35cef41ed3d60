"""Conversion of listen URLs to sockets."""

import pytest

from dualmode.edge.address import ListenSocket, listen_sockets
from dualmode.errors import StartError
from dualmode.urls import Url


@pytest.mark.parametrize("url", ["ftp://127.0.0.1:21", "http://127.0.0.1", "http://:2379", "unix://", ""])
def test_an_invalid_listen_url_is_refused(url: str) -> None:
    with pytest.raises(StartError, match="URL"):
        listen_sockets(["http://127.0.0.1:1", url])


def test_http_and_https_urls_with_the_same_address_share_one_socket() -> None:
    plain, tls, other = "http://127.0.0.1:1", "https://127.0.0.1:1", "https://127.0.0.1:2"
    assert listen_sockets([plain, other, tls, plain]) == [
        ListenSocket(Url("http", "127.0.0.1", 1), allows_plain=True, allows_tls=True),
        ListenSocket(Url("https", "127.0.0.1", 2), allows_plain=False, allows_tls=True),
    ]
    assert listen_sockets([tls, plain])[0].urls == (plain, tls)


def test_port_zero_given_twice_is_two_sockets() -> None:
    assert len(listen_sockets(["http://127.0.0.1:0", "http://127.0.0.1:0"])) == 2


def test_unix_and_unixs_urls_with_the_same_path_share_one_socket() -> None:
    """The two True arguments mean that the socket accepts plaintext (unix) and TLS (unixs)."""
    assert listen_sockets(["unix:///a", "unixs:///a"]) == [ListenSocket(Url("unix", path="/a"), True, True)]


def test_sockets_list_their_urls() -> None:
    assert listen_sockets(["unixs:///a", "unix:///a"])[0].urls == ("unix:///a", "unixs:///a")
    assert listen_sockets(["https://[::1]:5"])[0].urls == ("https://[::1]:5",)
