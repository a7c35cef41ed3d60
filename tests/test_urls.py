"""Parsing and formatting URLs, with etcd's rules and error messages."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.errors import StartError
from dualmode.urls import Url, parse_address, parse_endpoint, parse_url


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://127.0.0.1:2379", Url("http", "127.0.0.1", 2379)),
        ("https://localhost:0", Url("https", "localhost", 0)),
        ("http://[::1]:2379", Url("http", "::1", 2379)),
        ("http://[127.0.0.1]:2379", Url("http", "127.0.0.1", 2379)),
        ("http://[fe80::1%eth0]:1", Url("http", "fe80::1%eth0", 1)),
        ("HTTP://host.example:65535/", Url("http", "host.example", 65535)),
        (" http://a:1 ", Url("http", "a", 1)),
        (f"http://{'a' * 63}.b.:1", Url("http", f"{'a' * 63}.b.", 1)),
        ("http://:2379", Url("http", "", 2379)),
        ("unix://localhost:2379", Url("unix", path="localhost:2379")),
        ("unixs:///run/a b.sock", Url("unixs", path="/run/a b.sock")),
    ],
)
def test_a_valid_url_is_parsed(text: str, url: Url) -> None:
    assert parse_url(text) == url
    assert parse_url(str(url)) == url


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("127.0.0.1:2379", "URL scheme must be http, https, unix, or unixs"),
        ("ftp://a:1", "URL scheme must be http, https, unix, or unixs"),
        ("", "URL scheme must be"),
        ("http://a", 'URL address does not have the form "host:port"'),
        ("http://a:", 'does not have the form "host:port"'),
        ("http://a:b", 'does not have the form "host:port"'),
        ("http://a:-1", 'does not have the form "host:port"'),
        ("http://a:\u0661", 'does not have the form "host:port"'),
        ("http://::1:2379", 'does not have the form "host:port"'),
        ("http://[::1]", 'does not have the form "host:port"'),
        ("http://[a]:1", 'does not have the form "host:port"'),
        ("http://u@a:1", 'does not have the form "host:port"'),
        ("http://a:1?x", 'does not have the form "host:port"'),
        ("http://a b:1", 'does not have the form "host:port"'),
        ("http://a\n:1", 'does not have the form "host:port"'),
        ("http://etcd-0..svc:1", "URL host must have 1 to 63 characters between its dots"),
        ("http://.a:1", "URL host must have"),
        ("http://a..:1", "URL host must have"),
        (f"http://{'a' * 64}.b:1", "URL host must have"),
        (f"http://{'é' * 60}:1", "URL host must have"),
        ("http://a:65536", "URL port must be below 65536"),
        ("http://a:999999999999", "URL port must be below 65536"),
        ("http://a:1/v3", "URL must not contain a path"),
        ("unix://", "URL must have a socket path"),
        ("unix://a\0b", "URL must have a socket path"),
    ],
)
def test_an_invalid_url_is_refused_with_etcds_message(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_url(text)


def test_a_bare_endpoint_is_http() -> None:
    assert str(parse_endpoint("10.0.0.1:2379")) == "http://10.0.0.1:2379"
    assert str(parse_endpoint("https://a:1")) == "https://a:1"


def test_tls_and_the_address_follow_from_the_scheme() -> None:
    assert [Url(scheme, "a", 1).is_tls for scheme in ("http", "https")] == [False, True]
    assert [Url(scheme, path="a").is_tls for scheme in ("unix", "unixs")] == [False, True]
    assert Url("unixs", path="/run/a").address == "/run/a"
    assert Url("http", "::1", 1).address == "[::1]:1"


def test_an_address_may_be_a_bare_host_and_port_or_a_unix_url() -> None:
    assert parse_address("localhost:2379") == Url("http", "localhost", 2379)
    assert parse_address("unix:///run/etcd.sock") == Url("unix", path="/run/etcd.sock")


@pytest.mark.parametrize("text", ["http://:2379", ":2379", "ftp://127.0.0.1:21", "http://127.0.0.1", "unix://", "a b"])
def test_an_invalid_address_is_refused_and_named_in_the_error(text: str) -> None:
    with pytest.raises(StartError) as raised:
        parse_address(text)
    assert str(raised.value).endswith(text)


_hosts = st.one_of(
    st.ip_addresses().map(str), st.from_regex(r"([a-z][a-z0-9-]{0,9}\.?){1,3}", fullmatch=True), st.just("localhost")
)
_urls = st.one_of(
    st.builds(lambda *parts: Url(*parts), st.sampled_from(["http", "https"]), _hosts, st.integers(0, 65535)),
    st.builds(
        lambda scheme, path: Url(scheme, path=path),
        st.sampled_from(["unix", "unixs"]),
        st.text(min_size=1).filter(lambda path: path == path.strip() and "\0" not in path),
    ),
)


@pytest.mark.slow
@given(_urls)
def test_a_formatted_url_parses_to_the_same_url(url: Url) -> None:
    assert parse_url(str(url)) == url


@pytest.mark.slow
@given(st.text(max_size=30))
def test_any_text_parses_to_a_url_that_round_trips_or_raises_value_error(text: str) -> None:
    for scheme in ("", "http://", "unix://"):
        try:
            url = parse_url(scheme + text)
        except ValueError:
            continue
        assert parse_url(str(url)) == url


@pytest.mark.parametrize(("zone", "expected"), [("%25lan", "%lan"), ("%lan", "%lan"), ("%25", "%25"), ("%2525", "%25")])
def test_a_zone_is_decoded_for_sockets_but_keeps_its_spelling_from_which_member_ids_derive(zone, expected) -> None:
    text = f"http://[fe80::1{zone}]:1"
    assert (parse_url(text).socket_host, str(parse_url(text))) == ("fe80::1" + expected, text)


def test_an_international_name_is_resolved_in_its_ascii_form() -> None:
    assert parse_url("http://münchen.test:1").socket_host == "xn--mnchen-3ya.test"
