"""Listing the members of a fake cluster that may require authentication."""

from __future__ import annotations

from typing import Any

import trio
from structlog.testing import capture_logs
from trio.testing import wait_all_tasks_blocked

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.internal_calls import EndpointCalls
from dualmode.proxy.endpoints.member_list import MemberList
from dualmode.proxy.identity.proxy_user import ProxyUser
from tests.proxy.fake_upstreams import FakeUpstreams

LISTED = [Member(1, ("http://p:1",), "m1", ("http://127.0.0.1:2379",)), Member(2, (), "m2", ("http://127.0.0.1:2",))]
TOKENS = {"alice": "a", "own": "o"}


class AuthenticatingMember:
    """A member with authentication enabled. `list_members` returns the member list that the proxy receives."""

    def __init__(self, *user: str) -> None:
        self.upstreams: Any = FakeUpstreams()
        self.proxy_user = ProxyUser(EndpointCalls(self.upstreams), *user)
        self.list = MemberList(b"mark")
        self.valid = set(TOKENS.values())
        self.logins = 0

    async def list_members(self) -> list[Member]:
        found: list[Member] = []

        async def fetch() -> None:
            found.extend(await self.list.fetch(self.upstreams, self.proxy_user))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch)
            await wait_all_tasks_blocked()
            while (call := self.upstreams.received[-1]).sink.http_status == 0:
                self.respond(call)
                await wait_all_tasks_blocked()
        return found

    def respond(self, call: Any) -> None:
        try:
            call.respond(self.response_to(call).SerializeToString())
        except RpcError as error:
            call.fail(int(error.code), error.message.encode())

    def response_to(self, call: Any) -> Any:
        if call.head.get(b":path").endswith(b"Authenticate"):
            self.logins += 1
            request = pb.AuthenticateRequest.FromString(call.messages[0])
            if request.password != "p":
                raise errors.AUTH_FAILED
            return pb.AuthenticateResponse(token=TOKENS[request.name])
        token = call.head.get(b"token")
        if token is None:
            raise errors.USER_EMPTY
        if token.decode() not in self.valid:
            raise errors.INVALID_AUTH_TOKEN
        members = [
            pb.Member(ID=member.id, name=member.name, peerURLs=member.peer_urls, clientURLs=member.client_urls)
            for member in LISTED
        ]
        return pb.MemberListResponse(header={"member_id": 1}, members=members)


async def test_missing_credentials_are_logged_once_with_a_remedy() -> None:
    """The member requires authentication and the proxy has no user, so each attempt returns an empty list."""
    member = AuthenticatingMember()
    with capture_logs() as lines:
        assert [await member.list_members() for _ in range(3)] == [[], [], []]
    (line,) = lines
    assert line["log_level"] == "warning"
    assert "set --proxy-user" in line["event"]
    assert line["error"] == errors.USER_EMPTY.message


async def test_a_token_borrowed_from_a_client_is_used_for_only_one_member_list_request() -> None:
    """A proxy without a user of its own lists the members with the token ("a") of a client that has just logged in."""
    member = AuthenticatingMember()
    assert await member.list_members() == []
    member.list.borrowed_token = "a"
    assert [await member.list_members() for _ in range(2)] == [LISTED, []]
    assert member.list.is_refused, "the list is not requested again until the next login"


async def test_the_proxy_user_lists_members_and_logs_in_again_when_needed() -> None:
    """The proxy logs in as "own" and gets the token "o". `valid` holds the tokens that the member accepts."""
    member = AuthenticatingMember("own", "p")
    assert [await member.list_members() for _ in range(2)] == [LISTED, LISTED]
    assert member.logins == 1
    member.valid.clear()
    assert await member.list_members() == []
    member.valid.add("o")
    assert await member.list_members() == LISTED
    assert member.logins == 2


async def test_a_wrong_password_is_logged_and_not_retried_immediately() -> None:
    member = AuthenticatingMember("own", "wrong")
    with capture_logs() as lines:
        assert [await member.list_members() for _ in range(3)] == [[], [], []]
    assert [line["error"] for line in lines] == [errors.AUTH_FAILED.message]
    assert member.logins == 1
