"""Lookups at a discovery URL. The responses are those of etcd 3.5.1 with --enable-v2."""

from __future__ import annotations

import pytest

from dualmode.client.discovery_url import registered_peers
from dualmode.edge.mux import MuxBuilder
from dualmode.errors import PeerError
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link
from tests.edge.fakes import BufferedRoute
from tests.edge.peers import serving

SIZE = b'{"action":"get","node":{"key":"/T/_config/size","value":"%s","modifiedIndex":4,"createdIndex":4}}\n'
NO_MEMBERS = b'{"action":"get","node":{"key":"/T","dir":true,"modifiedIndex":4,"createdIndex":4}}\n'
TWO_MEMBERS = (
    b'{"action":"get","node":{"key":"/T","dir":true,"nodes":['
    b'{"key":"/T/a1","value":"one=http://a:1","modifiedIndex":6,"createdIndex":6},'
    b'{"key":"/T/b1","value":"two=https://b:2,two=https://b:3","modifiedIndex":5,"createdIndex":5}],'
    b'"modifiedIndex":4,"createdIndex":4}}\n'
)
MISSING = b'{"errorCode":100,"message":"Key not found","cause":"/U","index":6}\n'


async def look_up(size: bytes, members: bytes, status: int = 200) -> list[str] | PeerError:
    def respond(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        text = size if head.path.endswith(b"/_config/size") else members
        link.respond(stream_id, Fields((b":status", b"%d" % status)), text)

    async with serving(MuxBuilder().prefix(b"/T", BufferedRoute(respond)).build()) as (_, address):
        try:
            return [str(url) for url in await registered_peers(f"http://{address}/T/")]
        except PeerError as error:
            return error


@pytest.mark.parametrize(
    ("size", "members", "expected"),
    [
        (b"3", TWO_MEMBERS, ["https://b:2", "https://b:3", "http://a:1"]),
        (b"1", TWO_MEMBERS, ["https://b:2", "https://b:3"]),  # the other member registered too late
        (b"3", NO_MEMBERS, []),
    ],
)
async def test_only_the_earliest_registered_members_up_to_the_cluster_size_are_returned(
    size: bytes, members: bytes, expected: list[str]
) -> None:
    assert await look_up(SIZE % size, members) == expected


@pytest.mark.parametrize(
    ("size", "members", "status", "message"),
    [
        (MISSING, MISSING, 404, "Key not found"),
        (b"<html>", b"<html>", 200, "not a discovery URL"),
        (SIZE % b"many", TWO_MEMBERS, 200, "does not describe a cluster"),
        (SIZE % b"3", TWO_MEMBERS.replace(b"http://a", b"ftp://a"), 200, "does not describe a cluster"),
    ],
)
async def test_an_invalid_discovery_response_is_reported(
    size: bytes, members: bytes, status: int, message: str
) -> None:
    assert message in str(await look_up(size, members, status))


async def test_a_refused_connection_is_reported() -> None:
    with pytest.raises(PeerError, match="Connection refused"):
        await registered_peers("http://127.0.0.1:1/T")
