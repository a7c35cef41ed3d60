"""The watches of a user with several tokens, in front of a fake member."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from tests.proxy.fake_upstreams import ReceivedCall
from tests.proxy.sharing.fake_proxy import RANGE, WATCH, SharingProxy, sharing_proxy
from tests.rpc.fake_link import RecordedResponse

AUTHENTICATE = b"/etcdserverpb.Auth/Authenticate"
CREATE = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
INVALID = errors.INVALID_AUTH_TOKEN
HEADER = {"revision": 5}


def calls_to(proxy: SharingProxy, path: bytes) -> list[ReceivedCall]:
    return [call for call in proxy.upstreams.received if call.head.get(b":path") == path]


async def log_in(proxy: SharingProxy, user: str, token: str) -> None:
    response = proxy.call_unary(AUTHENTICATE, pb.AuthenticateRequest(name=user, password="p"))
    await wait_all_tasks_blocked()
    token_response = pb.AuthenticateResponse(token=token).SerializeToString()
    proxy.member.respond(token_response)
    await wait_all_tasks_blocked()
    assert response.messages == [token_response]


async def watch(proxy: SharingProxy, token: bytes) -> RecordedResponse:
    _, response = proxy.open(WATCH, CREATE, fields=((b"token", token),))
    await wait_all_tasks_blocked()
    return response


async def respond_to_token_checks(proxy: SharingProxy, **refused: Any) -> None:
    """Respond to all pending token checks."""
    while waiting := [call for call in calls_to(proxy, RANGE) if not call.sink.http_status]:
        for check in waiting:
            token = (check.head.get(b"token") or b"").decode()
            error = refused.get(token, errors.PERMISSION_DENIED)
            check.fail(int(error.code), error.message.encode())
        await wait_all_tasks_blocked()


async def confirm_watches(stream: ReceivedCall, answered: int = 0) -> int:
    """Confirm the create requests after the first `answered` requests, and return the member's number of watches."""
    requests = [pb.WatchRequest.FromString(message) for message in stream.messages]
    for request in requests[answered:]:
        if request.WhichOneof("request_union") == "create_request":
            created = pb.WatchResponse(header=HEADER, created=True, watch_id=request.create_request.watch_id)
            stream.send(created.SerializeToString())
    await wait_all_tasks_blocked()
    kinds = [pb.WatchRequest.FromString(message).WhichOneof("request_union") for message in stream.messages]
    return kinds.count("create_request") - kinds.count("cancel_request")


async def test_equal_watches_are_shared_across_the_tokens_of_a_user() -> None:
    """The proxy learns a token's user from the login, and checks it with the member before it may share a watch.

    `confirm_watches` returns the number of watches left at the member.
    """
    async with sharing_proxy() as proxy:
        tokens = [f"t{number}" for number in range(6)]
        for token in tokens:
            await log_in(proxy, "alice", token)
        responses = [await watch(proxy, token.encode()) for token in tokens]
        await respond_to_token_checks(proxy)
        (stream,) = calls_to(proxy, WATCH)
        assert await confirm_watches(stream) == 1
        event = {"kv": {"key": b"k", "mod_revision": 6}}
        stream.send(pb.WatchResponse(header={"revision": 6}, watch_id=1, events=[event]).SerializeToString())
        await wait_all_tasks_blocked()
        for response in responses:
            assert [len(pb.WatchResponse.FromString(message).events) for message in response.messages] == [0, 1]


async def test_different_users_and_unknown_tokens_get_separate_watch_streams() -> None:
    """Covers another user, a token that was issued elsewhere, and a token that equals a user name."""
    async with sharing_proxy() as proxy:
        await log_in(proxy, "alice", "a")
        await log_in(proxy, "bob", "b")
        for token in (b"a", b"b", b"unknown", b"alice"):
            await watch(proxy, token)
        assert [call.head.get(b"token") for call in calls_to(proxy, WATCH)] == [b"a", b"b", b"unknown", b"alice"]


async def test_an_invalid_token_cannot_join_the_watches_of_a_valid_one() -> None:
    """Both tokens are alice's, but the member rejects "stolen" when the proxy checks it before sharing the watch."""
    async with sharing_proxy() as proxy:
        await log_in(proxy, "alice", "stolen")
        await log_in(proxy, "alice", "new")
        await watch(proxy, b"new")
        response = await watch(proxy, b"stolen")
        await respond_to_token_checks(proxy, stolen=INVALID)
        await confirm_watches(calls_to(proxy, WATCH)[0])
        (refused,) = map(pb.WatchResponse.FromString, response.messages)
        assert (refused.created, refused.canceled, refused.cancel_reason) == (True, True, str(INVALID))


async def test_watches_outlive_their_token_and_a_newer_token_gets_its_own_stream() -> None:
    """This matches a member. Recreated watches would miss events that have been compacted since."""
    async with sharing_proxy() as proxy:
        await log_in(proxy, "alice", "old")
        await log_in(proxy, "alice", "new")
        first = await watch(proxy, b"old")
        before = calls_to(proxy, WATCH)[0]
        await confirm_watches(before)
        second = await watch(proxy, b"new")
        await respond_to_token_checks(proxy, old=INVALID)
        with trio.fail_after(5):
            await proxy.wait_for_calls(WATCH, 2)
        after = calls_to(proxy, WATCH)[1]
        assert after.head.get(b"token") == b"new"
        assert await confirm_watches(after) == 1
        assert before.reset_code is None
        event = {"kv": {"key": b"k", "mod_revision": 6}}
        for stream in (before, after):
            stream.send(pb.WatchResponse(header={"revision": 6}, watch_id=1, events=[event]).SerializeToString())
        await wait_all_tasks_blocked()
        for response in (first, second):
            received = [pb.WatchResponse.FromString(message) for message in response.messages]
            assert [(watch.created, len(watch.events)) for watch in received] == [(True, 0), (False, 1)]


@pytest.mark.parametrize("first", [b"lost", b"kept"])
async def test_a_failover_ends_only_the_streams_whose_own_token_is_rejected(first, autojump_clock):
    """Patroni 3.0.2 logs in again only when its watch ends, so another login of its user must not keep that open."""
    async with sharing_proxy() as proxy:
        tokens = [first, b"lost", b"kept", b"newest"]
        for token in tokens[1:]:
            await log_in(proxy, "alice", token.decode())
        responses = []
        for token in tokens:
            responses.append(await watch(proxy, token))
            await respond_to_token_checks(proxy)
        (before,) = calls_to(proxy, WATCH)
        await confirm_watches(before)

        before.lose(may_have_left=True)
        await proxy.wait_for_calls(WATCH, 2)
        await confirm_watches(calls_to(proxy, WATCH)[1])
        await respond_to_token_checks(proxy, lost=INVALID)
        assert [response.is_ended for response in responses] == [token == b"lost" for token in tokens]
        assert responses[1].grpc_status[0] == errors.Code.UNAVAILABLE


async def test_recently_verified_tokens_are_checked_again_after_a_new_login() -> None:
    """A password change invalidates all earlier tokens of the user."""
    async with sharing_proxy() as proxy:
        await log_in(proxy, "alice", "old")
        await log_in(proxy, "alice", "other")
        await watch(proxy, b"old")
        await watch(proxy, b"other")
        await respond_to_token_checks(proxy)
        await log_in(proxy, "alice", "new")
        await watch(proxy, b"new")
        await respond_to_token_checks(proxy, old=INVALID, other=INVALID)
        with trio.fail_after(5):
            await proxy.wait_for_calls(WATCH, 2)
        assert calls_to(proxy, WATCH)[1].head.get(b"token") == b"new"


async def test_a_login_that_is_not_utf8_is_forwarded():
    async with sharing_proxy() as proxy:
        request = pb.PutRequest(key=b"l\xfc", value=b"gr\xfcn")  # Its field numbers are those of a login.
        response = proxy.call_unary(AUTHENTICATE, request)
        await wait_all_tasks_blocked()
        token_response = pb.AuthenticateResponse(token="t").SerializeToString()
        proxy.member.respond(token_response)
        await wait_all_tasks_blocked()
        assert response.messages == [token_response]
