"""The watches of a user with several tokens, in front of a fake member."""

from __future__ import annotations

from typing import Any

import trio
from trio.testing import wait_all_tasks_blocked

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from tests.proxy.fake_upstreams import Asked
from tests.proxy.sharing.test_resumable_streams import WATCH, Case, serving
from tests.rpc.fake_link import Answer

AUTHENTICATE, RANGE = b"/etcdserverpb.Auth/Authenticate", b"/etcdserverpb.KV/Range"
CREATE = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
INVALID = errors.INVALID_AUTH_TOKEN
HEADER = {"revision": 5}


def asked_on(case: Case, path: bytes) -> list[Asked]:
    return [asked for asked in case.upstreams.asked if asked.head.get(b":path") == path]


async def log_in(case: Case, user: str, token: str) -> None:
    answer = case.ask(AUTHENTICATE, pb.AuthenticateRequest(name=user, password="p"))
    await wait_all_tasks_blocked()
    given = pb.AuthenticateResponse(token=token).SerializeToString()
    case.member.answer(given)
    await wait_all_tasks_blocked()
    assert answer.messages == [given]


async def watch(case: Case, token: bytes) -> Answer:
    _, answer = case.open(WATCH, CREATE, fields=((b"token", token),))
    await wait_all_tasks_blocked()
    return answer


async def judge(case: Case, **refused: Any) -> None:
    """Respond to all pending token checks."""
    while waiting := [one for one in asked_on(case, RANGE) if not one.sink.http_status]:
        for question in waiting:
            token = (question.head.get(b"token") or b"").decode()
            error = refused.get(token, errors.PERMISSION_DENIED)
            question.fail(int(error.code), error.message.encode())
        await wait_all_tasks_blocked()


async def create_all(stream: Asked, answered: int = 0) -> int:
    """Confirm the create requests after the first `answered` requests, and return the member's number of watches."""
    requests = [pb.WatchRequest.FromString(message) for message in stream.messages]
    for request in requests[answered:]:
        if request.WhichOneof("request_union") == "create_request":
            made = pb.WatchResponse(header=HEADER, created=True, watch_id=request.create_request.watch_id)
            stream.send(made.SerializeToString())
    await wait_all_tasks_blocked()
    kinds = [pb.WatchRequest.FromString(message).WhichOneof("request_union") for message in stream.messages]
    return kinds.count("create_request") - kinds.count("cancel_request")


async def test_equal_watches_are_shared_across_the_tokens_of_a_user() -> None:
    async with serving() as case:
        tokens = [f"t{number}" for number in range(6)]
        for token in tokens:
            await log_in(case, "alice", token)
        answers = [await watch(case, token.encode()) for token in tokens]
        await judge(case)
        (stream,) = asked_on(case, WATCH)
        assert await create_all(stream) == 1
        event = {"kv": {"key": b"k", "mod_revision": 6}}
        stream.send(pb.WatchResponse(header={"revision": 6}, watch_id=1, events=[event]).SerializeToString())
        await wait_all_tasks_blocked()
        for answer in answers:
            assert [len(pb.WatchResponse.FromString(one).events) for one in answer.messages] == [0, 1]


async def test_other_users_and_unknown_tokens_share_nothing() -> None:
    """Covers another user, a token that was issued elsewhere, and a token that equals a user name."""
    async with serving() as case:
        await log_in(case, "alice", "a")
        await log_in(case, "bob", "b")
        for token in (b"a", b"b", b"unknown", b"alice"):
            await watch(case, token)
        assert [asked.head.get(b"token") for asked in asked_on(case, WATCH)] == [b"a", b"b", b"unknown", b"alice"]


async def test_an_invalid_token_cannot_join_the_watches_of_a_valid_one() -> None:
    async with serving() as case:
        await log_in(case, "alice", "stolen")
        await log_in(case, "alice", "new")
        await watch(case, b"new")
        answer = await watch(case, b"stolen")
        await judge(case, stolen=INVALID)
        await create_all(asked_on(case, WATCH)[0])
        (refused,) = map(pb.WatchResponse.FromString, answer.messages)
        assert (refused.created, refused.canceled, refused.cancel_reason) == (True, True, str(INVALID))


async def test_watches_outlive_their_token_and_a_newer_token_gets_its_own_stream() -> None:
    """This matches a member. Recreated watches would miss events that have been compacted since."""
    async with serving() as case:
        await log_in(case, "alice", "old")
        await log_in(case, "alice", "new")
        first = await watch(case, b"old")
        before = asked_on(case, WATCH)[0]
        await create_all(before)
        second = await watch(case, b"new")
        await judge(case, old=INVALID)
        with trio.fail_after(5):
            await case.until_asked(WATCH, 2)
        after = asked_on(case, WATCH)[1]
        assert after.head.get(b"token") == b"new"
        assert await create_all(after) == 1
        assert before.reset_code is None
        event = {"kv": {"key": b"k", "mod_revision": 6}}
        for stream in (before, after):
            stream.send(pb.WatchResponse(header={"revision": 6}, watch_id=1, events=[event]).SerializeToString())
        await wait_all_tasks_blocked()
        for answer in (first, second):
            heard = [pb.WatchResponse.FromString(one) for one in answer.messages]
            assert [(one.created, len(one.events)) for one in heard] == [(True, 0), (False, 1)]


async def test_recently_verified_tokens_are_checked_again_after_a_new_login() -> None:
    """A password change invalidates all earlier tokens of the user."""
    async with serving() as case:
        await log_in(case, "alice", "old")
        await log_in(case, "alice", "other")
        await watch(case, b"old")
        await watch(case, b"other")
        await judge(case)
        await log_in(case, "alice", "new")
        await watch(case, b"new")
        await judge(case, old=INVALID, other=INVALID)
        with trio.fail_after(5):
            await case.until_asked(WATCH, 2)
        assert asked_on(case, WATCH)[1].head.get(b"token") == b"new"
