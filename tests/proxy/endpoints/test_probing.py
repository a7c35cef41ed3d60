"""The interpretation of a fake endpoint's responses to probes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from dualmode.api import etcdserverpb as pb
from dualmode.client.allowed_addresses import A_LEARNER, NO_LEADER, EndpointInfo
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.internal_calls import EndpointCalls
from dualmode.proxy.endpoints.member_list import MemberList
from dualmode.proxy.endpoints.probing import MARK, probe_endpoint
from dualmode.proxy.identity.proxy_user import ProxyUser
from tests.proxy.fake_upstreams import HEAD, FakeUpstreams, ReceivedCall

HEADER = {"cluster_id": 7, "member_id": 1}


async def probe(*handlers: Callable[[ReceivedCall], None]) -> EndpointInfo:
    """Probe a fake member whose calls are served by `handlers`, in order, and return the result."""
    member, found = FakeUpstreams(), list[EndpointInfo]()

    async def run_probe() -> None:
        found.append(await probe_endpoint(member, b"me"))  # type: ignore[arg-type]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_probe)
        for number, respond in enumerate(handlers):
            await wait_all_tasks_blocked()
            assert len(member.received) == number + 1
            respond(member.received[-1])
    assert member.received[0].head.get(MARK) == b"me"
    assert all(call.head.get(b"token") is None for call in member.received)
    return found[0]


def status(**fields: Any) -> Callable[[ReceivedCall], None]:
    return lambda call: call.respond(pb.StatusResponse(header=HEADER, **fields).SerializeToString())


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"leader": 1}, EndpointInfo(7, is_leader=True)),
        ({"leader": 2}, EndpointInfo(7)),
        ({}, EndpointInfo(7, NO_LEADER)),
        ({"leader": 2, "isLearner": True}, EndpointInfo(7, A_LEARNER)),
    ],
)
async def test_a_probe_reads_the_leader_and_learner_state_from_the_status_response(
    fields: dict[str, Any], expected: EndpointInfo
) -> None:
    """The probed endpoint is member 1 of cluster 7."""
    assert await probe(status(**fields)) == expected._replace(member_id=1)


def no_token(call: ReceivedCall) -> None:
    call.fail(3, b"etcdserver: user name is empty")


def refused_watch(call: ReceivedCall) -> None:
    response = pb.WatchResponse(header=HEADER, watch_id=-1, created=True, canceled=True, cancel_reason="no token")
    call.send(response.SerializeToString())


async def test_a_probe_reads_the_term_with_and_without_authentication() -> None:
    header = {"cluster_id": 7, "raft_term": 5}
    response = pb.StatusResponse(header=header, leader=2).SerializeToString()
    refusal = pb.WatchResponse(header=header, watch_id=-1, created=True, canceled=True).SerializeToString()
    assert await probe(lambda call: call.respond(response)) == EndpointInfo(7, term=5)
    assert await probe(no_token, lambda call: call.send(refusal)) == EndpointInfo(7, term=5)


def no_leader(call: ReceivedCall) -> None:
    assert call.head.get(b"hasleader") == b"true"
    call.fail(14, b"etcdserver: no leader")


async def test_a_watch_serves_as_the_probe_when_authentication_is_enabled() -> None:
    """The member refuses Status without a token.

    A watch that requires a leader still reveals its state. The arguments of `probe` answer its successive calls. Even a
    refused watch carries the cluster ID, 7.
    """
    assert await probe(no_token, refused_watch) == EndpointInfo(7, member_id=1)
    assert await probe(no_token, no_leader, refused_watch) == EndpointInfo(7, NO_LEADER, member_id=1)
    learner = await probe(no_token, lambda call: call.fail(9, b"etcdserver: rpc not supported for learner"))
    assert learner == EndpointInfo(problem=A_LEARNER)


async def test_an_unresponsive_endpoint_is_reported_as_silent(autojump_clock: MockClock) -> None:
    silent = await probe(lambda call: None)
    assert (silent.is_silent, silent.problem) == (True, "no response within 3 s")
    lost = await probe(lambda call: call.lose(may_have_left=True))
    assert (lost.is_silent, lost.problem) == (True, "connection reset")


async def test_another_proxy_is_usable_but_a_loop_is_detected() -> None:
    """Each proxy adds its ID to a response in the `MARK` header. The probing proxy's ID is "me"."""

    def via_proxy(mark: bytes) -> Callable[[ReceivedCall], None]:
        def respond(call: ReceivedCall) -> None:
            call.sink.on_head(200, (*HEAD, (MARK, mark)))
            status(leader=1)(call)

        return respond

    assert await probe(via_proxy(b"other")) == await probe(status(leader=1))

    def loop(call: ReceivedCall) -> None:
        call.sink.on_head(200, (*HEAD, (MARK, b"me"), (b"grpc-status", b"9")))
        call.sink.on_end(())

    assert (await probe(loop)).is_loop


@pytest.mark.parametrize(
    ("advertised", "fields", "is_trusted"),
    [
        (["http://127.0.0.1:2379"], (), True),
        (["http://localhost:2379"], (), True),
        (["http://127.0.0.1:2380"], (), False),  # another address: a proxy or another cluster
        ([], (), False),
        (["http://127.0.0.1:2379"], ((MARK, b"other"),), False),
    ],
)
async def test_a_member_list_is_trusted_only_from_a_member_at_its_own_address(
    advertised: list[str], fields: Any, is_trusted: bool
) -> None:
    """The proxy dialled 127.0.0.1:2379, and member 1 responds. A `MARK` header shows that a proxy relayed the list."""
    upstreams: Any = FakeUpstreams()
    listed: list[Member] = []

    async def run_probe() -> None:
        listed.extend(await MemberList(b"me").fetch(upstreams, ProxyUser(EndpointCalls(upstreams))))

    members = [pb.Member(ID=1, clientURLs=advertised), pb.Member(ID=2, clientURLs=["http://new:2379"])]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_probe)
        await wait_all_tasks_blocked()
        (call,) = upstreams.received
        call.sink.on_head(200, (*HEAD, *fields))
        call.respond(pb.MemberListResponse(header=HEADER, members=members).SerializeToString())
    assert [member.id for member in listed] == ([1, 2] if is_trusted else [])


async def test_a_probe_opens_no_stream_after_the_endpoint_has_begun_to_close_the_connection() -> None:
    """A member that shuts down can send GOAWAY between the two calls of a probe."""
    member, found = FakeUpstreams(), list[EndpointInfo]()

    async def run_probe() -> None:
        found.append(await probe_endpoint(member, b"me"))

    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_probe)
            await wait_all_tasks_blocked()
            member.can_open_stream = False
            no_token(member.received[0])
    await run_probe()
    assert len(member.received) == 1
    assert [info.problem for info in found] == ["its connection takes no new calls"] * 2
