"""The format of registrations, the handling of invalid ones, and the MemberList response."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb, mvccpb
from dualmode.proxy.limits import REGISTRATIONS
from dualmode.proxy.registration.announcements import (
    PROXY_ANNOUNCEMENT_BYTES,
    Announcements,
    announced,
    announcement,
    member_list,
)

#: As etcd 3.5.1's grpc-proxy wrote them.
ETCD_KEY = b"___grpc/127.0.0.1:33791"
ETCD_VALUE = b'{"Op":0,"Addr":"127.0.0.1:33791","Metadata":"{\\"name\\":\\"vm\\"}"}'


def kv(key: bytes, value: bytes) -> mvccpb.KeyValue:
    return mvccpb.KeyValue(key=key, value=value)


def put(key: bytes, value: bytes) -> mvccpb.Event:
    return mvccpb.Event(type=mvccpb.Event.PUT, kv=kv(key, value))


def deletion(key: bytes) -> mvccpb.Event:
    return mvccpb.Event(type=mvccpb.Event.DELETE, kv=mvccpb.KeyValue(key=key))


def value_of(address: str) -> bytes:
    return announcement(b"p", address, "host")[1]


def client_urls(announcements: Announcements) -> list[str]:
    return [url for member in announcements.members() for url in member.clientURLs]


def test_the_registration_format_matches_etcd() -> None:
    """A proxy registers by writing a key and a value, which `announcement(prefix, address, host name)` returns."""
    assert announcement(b"___grpc", "127.0.0.1:33791", "vm") == (ETCD_KEY, ETCD_VALUE)
    assert announcement(b"/a/b/", "http://127.0.0.1:1", "vm")[0] == b"/a/b//http://127.0.0.1:1"


@pytest.mark.parametrize(
    ("value", "name", "address"),
    [
        (ETCD_VALUE, "vm", "127.0.0.1:33791"),
        (b'{"Addr":"a:1"}', "", "a:1"),
        (b'{"Op":1,"Addr":"a:1","Metadata":null}', "", "a:1"),
        (b'{"Addr":"a:1","Metadata":"no json"}', "", "a:1"),
        (b'{"Addr":"a:1","Metadata":"[1]"}', "", "a:1"),
        (b'{"Addr":"a:1","Metadata":"{\\"name\\":1}"}', "", "a:1"),
        (b'{"Addr":"a:1","Metadata":{"name":"x"}}', "", "a:1"),
    ],
)
def test_a_valid_registration_is_parsed(value: bytes, name: str, address: str) -> None:
    """A registration is the JSON that a proxy stores under its key.

    Only "Addr" is required; bad metadata is ignored.
    """
    assert announced(value) == etcdserverpb.Member(name=name, clientURLs=[address])


@pytest.mark.usefixtures("deep_recursion")
@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"garbage",
        b"[]",
        b"\xff\xfe",
        b'{"Addr":""}',
        b'{"Addr":1}',
        b'{"Addr":"\\ud800"}',
        b'{"Addr":"a:1","Metadata":"{\\"name\\":\\"\\\\ud800\\"}"}',
        b"[" * 4000,
        json.dumps({"Addr": "a" * PROXY_ANNOUNCEMENT_BYTES}).encode(),
    ],
)
def test_an_invalid_registration_is_ignored(value: bytes) -> None:
    assert announced(value) is None


@pytest.mark.slow
@given(st.binary() | st.text().map(lambda text: json.dumps({"Addr": text, "Metadata": text}).encode()))
def test_an_arbitrary_registration_value_is_parsed_or_ignored_without_an_error(value: bytes) -> None:
    member = announced(value)
    assert member is None or member.clientURLs[0]


def test_the_list_of_registered_proxies_follows_watch_events() -> None:
    found = Announcements()
    found.fill([kv(b"p/b", value_of("b:1")), kv(b"p/a", value_of("a:1")), kv(b"p/x", b"garbage")])
    assert client_urls(found) == ["a:1", "b:1"]
    found.apply([put(b"p/c", value_of("c:1")), deletion(b"p/a"), deletion(b"p/none")])
    assert client_urls(found) == ["b:1", "c:1"]
    found.apply([put(b"p/b", value_of("d:1")), put(b"p/c", b"garbage")])
    assert client_urls(found) == ["d:1"]
    found.fill([])
    assert len(found) == 0


def test_the_number_of_registrations_is_limited() -> None:
    """New keys beyond the limit are ignored, but a known key can still be updated."""
    found = Announcements()
    found.apply([put(b"p/%05d" % number, value_of("a:1")) for number in range(REGISTRATIONS + 10)])
    assert len(found) == REGISTRATIONS
    found.apply([put(b"p/00000", value_of("b:1"))])
    assert client_urls(found)[0] == "b:1"


def test_the_member_list_has_the_registered_proxies_or_else_this_proxy() -> None:
    other = etcdserverpb.Member(name="other", clientURLs=["b:1"])
    assert member_list([other], ["a:1"], "me") == etcdserverpb.MemberListResponse(members=[other])
    own = etcdserverpb.Member(name="me", clientURLs=["a:1", "a:2"])
    response = member_list([], ["a:1", "a:2"], "me")
    assert response == etcdserverpb.MemberListResponse(members=[own])
    assert not response.HasField("header")
