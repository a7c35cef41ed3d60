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


class AskedMember:
    """A member with authentication enabled. `ask` returns the member list that the proxy receives."""

    def __init__(self, *user: str) -> None:
        self.upstreams: Any = FakeUpstreams()
        self.itself = ProxyUser(EndpointCalls(self.upstreams), *user)
        self.list = MemberList(b"mark")
        self.valid = set(TOKENS.values())
        self.logins = 0

    async def ask(self) -> list[Member]:
        found: list[Member] = []

        async def ask() -> None:
            found.extend(await self.list.fetch(self.upstreams, self.itself))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await wait_all_tasks_blocked()
            while (asked := self.upstreams.asked[-1]).sink.http_status == 0:
                self.answer(asked)
                await wait_all_tasks_blocked()
        return found

    def answer(self, asked: Any) -> None:
        try:
            asked.answer(self.answer_to(asked).SerializeToString())
        except RpcError as error:
            asked.fail(int(error.code), error.message.encode())

    def answer_to(self, asked: Any) -> Any:
        if asked.head.get(b":path").endswith(b"Authenticate"):
            self.logins += 1
            request = pb.AuthenticateRequest.FromString(asked.messages[0])
            if request.password != "p":
                raise errors.AUTH_FAILED
            return pb.AuthenticateResponse(token=TOKENS[request.name])
        token = asked.head.get(b"token")
        if token is None:
            raise errors.USER_EMPTY
        if token.decode() not in self.valid:
            raise errors.INVALID_AUTH_TOKEN
        members = [
            pb.Member(ID=one.id, name=one.name, peerURLs=one.peer_urls, clientURLs=one.client_urls) for one in LISTED
        ]
        return pb.MemberListResponse(header={"member_id": 1}, members=members)


async def test_missing_credentials_are_logged_once_with_a_remedy() -> None:
    member = AskedMember()
    with capture_logs() as lines:
        assert [await member.ask() for _ in range(3)] == [[], [], []]
    (line,) = lines
    assert line["log_level"] == "warning"
    assert "set --proxy-user" in line["event"]
    assert line["error"] == errors.USER_EMPTY.message


async def test_a_borrowed_client_token_is_used_once() -> None:
    member = AskedMember()
    assert await member.ask() == []
    member.list.borrowed_token = "a"
    assert [await member.ask() for _ in range(2)] == [LISTED, []]
    assert member.list.is_refused, "it waits for the next login"


async def test_the_proxy_user_lists_members_and_logs_in_again_when_needed() -> None:
    member = AskedMember("own", "p")
    assert [await member.ask() for _ in range(2)] == [LISTED, LISTED]
    assert member.logins == 1
    member.valid.clear()
    assert await member.ask() == []
    member.valid.add("o")
    assert await member.ask() == LISTED
    assert member.logins == 2


async def test_a_wrong_password_is_logged_and_not_retried_immediately() -> None:
    member = AskedMember("own", "wrong")
    with capture_logs() as lines:
        assert [await member.ask() for _ in range(3)] == [[], [], []]
    assert [line["error"] for line in lines] == [errors.AUTH_FAILED.message]
    assert member.logins == 1
