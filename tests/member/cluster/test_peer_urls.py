"""Validation of peer URLs: only those that Go can parse are accepted."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.cluster.peer_urls import normalize, warn_if_not_listening
from dualmode.urls import parse_url


@pytest.mark.parametrize(
    ("url", "normalized"),
    [
        ("http://10.0.0.1:2380", None),
        ("https://m-1.example_zone.:2380", None),
        ("HTTP://m1:2380/", "http://m1:2380"),
        ("http://m\u00fcnchen:2380", None),
        ("http://m%C3%BCnchen:2380", None),
        ("http://[::1]:2380", None),
        ("http://[fe80::1%25eth0]:2380", None),
        ("unix://m1:2380", None),
        ("unix:///run/a {b}%20c", None),
        ("unix://run/m1", None),
    ],
)
def test_valid_peer_urls_are_normalized(url: str, normalized: str | None) -> None:
    """A `normalized` of None means that the URL is unchanged."""
    assert normalize([url, "http://m2:1"], has_old_members=False) == [normalized or url, "http://m2:1"]


@pytest.mark.parametrize(
    "url",
    [
        "nonsense",
        "http://:2380",
        "http://[fe80::1%eth0]:2380",
        "http://[fe80::1%25]:2380",
        "http://m{1}:2380",
        "http://m^1:2380",
        "http://m%201:2380",
        "http://m%zz:2380",
        "unix://m{1}",
        "unix://m:one",
        "unix:///run/%zz",
        "unix:///run/\x01",
    ],
)
def test_urls_that_crash_etcd_members_are_rejected(url: str) -> None:
    for urls in ([url], ["http://m2:1", url], []):
        with pytest.raises(RpcError) as caught:
            normalize(urls, has_old_members=False)
        assert caught.value == errors.BAD_MEMBER_URLS


@pytest.mark.parametrize(("url", "is_valid"), [("unix://m1:2380", True), ("unix://m1", False), ("unix:///m:1", False)])
def test_socket_urls_are_restricted_with_etcd_3_4_members(url: str, is_valid: bool) -> None:
    """etcd 3.4 accepts a Unix socket URL only in the form host:port."""
    try:
        assert (normalize([url], has_old_members=True) == [url]) == is_valid
    except RpcError:
        assert not is_valid


@pytest.mark.parametrize(
    ("registered", "is_advertised", "listening", "warns"),
    [
        ("https://10.0.0.1:2380", False, "https://10.0.0.1:2380", False),
        ("https://m1:2380", False, "https://10.0.0.1:2380", False),
        ("https://m1:2380", False, "https://0.0.0.0:2380", False),
        ("https://m1:32380", True, "https://10.0.0.9:2380", False),  # behind NAT
        ("http://127.0.0.1:32380", True, "http://localhost:2380", False),  # behind a local forwarder
        ("https://unknown:2380", False, "http://localhost:2380", False),
        ("unix://m1:2380", False, "unix://m1:2380", False),
        ("http://m1:2380", False, "http://localhost:2380", True),
        ("http://m1:2380", True, "http://localhost:2380", True),
        ("https://m1:2380", False, "http://0.0.0.0:2380", True),
        ("https://m1:2380", False, "https://10.0.0.1:2381", True),
    ],
)
async def test_a_member_warns_if_its_registered_url_leads_to_no_listener(registered, is_advertised, listening, warns):
    async def resolve(host, port):
        return set() if host == "unknown" else {({"m1": "10.0.0.1", "localhost": "127.0.0.1"}.get(host, host), port)}

    advertised = parse_url(registered if is_advertised else "http://localhost:2380")
    with capture_logs() as lines:
        await warn_if_not_listening([registered], [advertised], [parse_url(listening)], resolve)
    assert [line["registered"] for line in lines] == [registered] * warns
