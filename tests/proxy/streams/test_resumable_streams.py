"""Keep-alives, observers and watches that resume at another fake member."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api import v3electionpb
from dualmode.http.interface import ErrorCode, Pairs
from dualmode.proxy.limits import QUEUED_REQUESTS
from dualmode.proxy.sharing import watch_service
from dualmode.proxy.streams.resumable_call import PROXY_STREAM_LEADERLESS_SECONDS, PROXY_STREAM_LOST_SECONDS
from dualmode.rpc.grpc.framing import frame
from tests.harness.waiting import until
from tests.proxy.fake_upstreams import ReceivedCall
from tests.proxy.sharing.fake_proxy import KEEP_ALIVE, OBSERVE, RANGE, WATCH, sharing_proxy


def keep_alive_request(lease_id: int) -> Any:
    return pb.LeaseKeepAliveRequest(ID=lease_id)


def keep_alive_responses(*leases: int) -> list[bytes]:
    return [pb.LeaseKeepAliveResponse(ID=lease_id, TTL=9).SerializeToString() for lease_id in leases]


def lease_ids_in(call: ReceivedCall) -> list[int]:
    return [pb.LeaseKeepAliveRequest.FromString(message).ID for message in call.messages]


async def test_keep_alives_of_many_clients_share_one_stream() -> None:
    async with sharing_proxy() as proxy:
        clients = [proxy.open(KEEP_ALIVE, keep_alive_request(number // 2)) for number in range(50)]
        await wait_all_tasks_blocked()
        assert len(proxy.upstreams.received) == 1
        assert sorted(lease_ids_in(proxy.member)) == [number // 2 for number in range(50)]
        for message in keep_alive_responses(*lease_ids_in(proxy.member)):
            proxy.member.send(message)
        await wait_all_tasks_blocked()
        for number, (_, response) in enumerate(clients):
            assert response.messages == keep_alive_responses(number // 2)


async def test_callers_with_different_tokens_have_separate_streams() -> None:
    async with sharing_proxy() as proxy:
        for token in (b"a", b"b", b"a"):
            proxy.open(KEEP_ALIVE, keep_alive_request(1), fields=((b"token", token),))
            await wait_all_tasks_blocked()
        assert [call.head.get(b"token") for call in proxy.upstreams.received] == [b"a", b"b"]


async def test_unanswered_keep_alives_are_resent_to_the_next_member() -> None:
    async with sharing_proxy() as proxy:
        _, first = proxy.open(KEEP_ALIVE, keep_alive_request(1))
        _, second = proxy.open(KEEP_ALIVE, keep_alive_request(2))
        await wait_all_tasks_blocked()
        proxy.member.send(keep_alive_responses(1)[0])
        await proxy.lose_member()
        assert lease_ids_in(proxy.member) == [2]
        proxy.member.send(keep_alive_responses(2)[0])
        await wait_all_tasks_blocked()
        assert (first.messages, second.messages) == (keep_alive_responses(1), keep_alive_responses(2))


@pytest.mark.parametrize("state", ["stuck", "busy", "idle", "ended"])
async def test_an_election_reopens_only_a_stream_whose_renewals_are_stuck(state, autojump_clock) -> None:
    """etcd keeps waiting for a frozen leader for longer than a lease of 10 s has left."""
    async with sharing_proxy() as proxy:
        sink, response = proxy.open(KEEP_ALIVE, *map(keep_alive_request, (9, 1, 2)), fields=GO)
        await wait_all_tasks_blocked()
        proxy.member.send(*keep_alive_responses(9))
        if state == "idle":
            for message in keep_alive_responses(1, 2):
                proxy.member.send(message)
        await trio.sleep(3)
        assert len(proxy.upstreams.received) == 1
        proxy.upstreams.elections.set()
        await trio.sleep(0.2)
        if state == "busy":
            proxy.member.send(*keep_alive_responses(1))
        elif state == "ended":
            sink.on_reset(8)
        await trio.sleep(0.6)
        assert [lease_ids_in(call) for call in proxy.upstreams.received[1:]] == ([[1, 2]] if state == "stuck" else [])
        assert not response.is_ended


async def test_a_half_closed_client_is_answered_and_the_shared_stream_closes_with_its_last_client() -> None:
    """`on_end` half-closes the first client. The upstream stream (`proxy.member`) stays until `other` cancels too."""
    async with sharing_proxy() as proxy:
        sink, response = proxy.open(KEEP_ALIVE, keep_alive_request(1))
        other, _ = proxy.open(KEEP_ALIVE)
        sink.on_end(())
        await wait_all_tasks_blocked()
        assert not response.is_ended
        proxy.member.send(keep_alive_responses(1)[0])
        await wait_all_tasks_blocked()
        assert (response.messages, response.grpc_status) == (keep_alive_responses(1), (0, ""))
        assert proxy.member.reset_code is None
        other.on_reset(8)
        await wait_all_tasks_blocked()
        assert proxy.member.reset_code is not None


async def test_a_refused_lease_ends_only_the_client_that_renews_it() -> None:
    """After a refusal on the shared stream, each pending renewal is repeated on a private stream to find its cause."""
    denied = 7, b"etcdserver: permission denied"
    async with sharing_proxy() as proxy:
        responses = []
        for lease_id in (1, 2, 3):
            responses.append(proxy.open(KEEP_ALIVE, keep_alive_request(lease_id))[1])
            await wait_all_tasks_blocked()
        idle = proxy.open(KEEP_ALIVE)[1]
        proxy.member.fail(*denied)
        await proxy.wait_for_calls(KEEP_ALIVE, 5)
        _, *private, reopened = proxy.upstreams.received
        assert [lease_ids_in(call) for call in (*private, reopened)] == [[1], [2], [3], []]
        private[0].send(keep_alive_responses(1)[0])
        private[1].fail(*denied)
        private[2].send(keep_alive_responses(3)[0])
        await wait_all_tasks_blocked()
        assert responses[1].grpc_status == (7, "etcdserver: permission denied")
        assert [response.messages for response in responses] == [keep_alive_responses(1), [], keep_alive_responses(3)]
        assert not any(response.is_ended for response in (responses[0], responses[2], idle))


@pytest.mark.parametrize("message", ["etcdserver: permission denied", "etcdserver: invalid auth token"])
async def test_an_election_observe_call_refused_by_authentication_is_not_retried(message: str) -> None:
    async with sharing_proxy() as proxy:
        _, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await proxy.wait_for_calls(OBSERVE, 1)
        proxy.member.fail(2, message.encode())
        await wait_all_tasks_blocked()
        assert response.grpc_status == (2, message)


async def test_a_stream_is_not_resumed_at_another_cluster() -> None:
    """A new `cluster_generation` means that the proxy now reaches a different cluster, so the stream is UNAVAILABLE."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(KEEP_ALIVE, keep_alive_request(1))
        await proxy.wait_for_calls(KEEP_ALIVE, 1)
        proxy.upstreams.cluster_generation += 1
        proxy.member.lose(may_have_left=True)
        await until(lambda: response.is_ended)
        assert (response.grpc_status[0], len(proxy.upstreams.received)) == (14, 1)


async def test_an_authentication_error_is_passed_to_the_clients() -> None:
    async with sharing_proxy() as proxy:
        clients = [proxy.open(KEEP_ALIVE, keep_alive_request(number)) for number in range(2)]
        await wait_all_tasks_blocked()
        proxy.member.fail(16, b"etcdserver: invalid auth token")
        await wait_all_tasks_blocked()
        assert [response.grpc_status for _, response in clients] == [(16, "etcdserver: invalid auth token")] * 2
        assert len(proxy.upstreams.received) == 1


def leader_response(revision: int, create_revision: int = 3) -> bytes:
    kv = {"key": b"e/1", "value": b"%d" % revision, "create_revision": create_revision, "mod_revision": revision}
    return bytes(v3electionpb.LeaderResponse(kv=kv).SerializeToString())


async def test_an_election_observer_receives_each_leader_once_across_a_failover() -> None:
    """`leader_response(n)` is the leader's key at revision n. `proxy.member` is the newest upstream stream."""
    async with sharing_proxy() as proxy:
        sink, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        sink.on_end(())
        await wait_all_tasks_blocked()
        assert proxy.member.is_ended
        proxy.member.send(leader_response(5))
        await proxy.lose_member()
        assert v3electionpb.LeaderRequest.FromString(proxy.member.messages[0]).name == b"e"
        for revision in (5, 7):
            proxy.member.send(leader_response(revision))
        await wait_all_tasks_blocked()
        assert response.messages == [leader_response(5), leader_response(7)]
        sink.on_reset(8)
        await wait_all_tasks_blocked()
        assert proxy.member.reset_code is not None


async def test_an_observer_receives_a_new_leader_whose_key_is_older() -> None:
    """The new leader's key was written before the previous leader's last proclamation."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        leaders = [leader_response(3), leader_response(9), leader_response(4, create_revision=4)]
        for message in leaders:
            proxy.member.send(message)
        await proxy.lose_member()
        proxy.member.send(leaders[-1])
        await wait_all_tasks_blocked()
        assert (response.messages, response.is_ended) == (leaders, False)


@pytest.mark.parametrize(
    "leader",
    [leader_response(4), leader_response(9, create_revision=2), leader_response(5).replace(b"e/1", b"e/2")],
    ids=["older value", "older leader", "reused revisions"],
)
async def test_an_observer_does_not_resume_in_a_cluster_that_has_lost_writes(leader: bytes) -> None:
    async with sharing_proxy() as proxy:
        _, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        proxy.member.send(leader_response(5))
        await proxy.lose_member()
        proxy.member.send(leader)
        await wait_all_tasks_blocked()
        assert response.is_ended
        assert (response.messages, response.grpc_status[0]) == ([leader_response(5)], 14)


async def test_a_watch_resumes_after_the_last_delivered_revision() -> None:
    """The proxy recreates the watch at revision 21 on the next member, and drops the repeated event."""
    async with sharing_proxy() as proxy:
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
        _, response = proxy.open(WATCH, request)
        await wait_all_tasks_blocked()

        def send(**fields: Any) -> None:
            proxy.member.send(pb.WatchResponse(header={"revision": 20}, **fields).SerializeToString())

        send(created=True, watch_id=1)
        send(watch_id=1, events=[{"kv": {"key": b"k", "mod_revision": 21}}])
        await proxy.lose_member()
        (resumed,) = [pb.WatchRequest.FromString(message).create_request for message in proxy.member.messages]
        assert (resumed.key, resumed.start_revision) == (b"k", 21)
        send(created=True, watch_id=resumed.watch_id)
        send(watch_id=resumed.watch_id, events=[{"kv": {"key": b"k", "mod_revision": 21}}])
        send(watch_id=resumed.watch_id, events=[{"kv": {"key": b"k", "mod_revision": 22}}])
        await wait_all_tasks_blocked()
        received = [pb.WatchResponse.FromString(message) for message in response.messages]
        assert [watch.created for watch in received] == [True, False, False]
        assert [event.kv.mod_revision for watch in received for event in watch.events] == [21, 22]


def watch_response(**fields: Any) -> bytes:
    return bytes(pb.WatchResponse(header={"revision": 20}, **fields).SerializeToString())


@pytest.mark.slow
@pytest.mark.parametrize("is_token_valid", [True, False])
async def test_a_client_with_a_stalled_progress_request_gets_a_private_stream(
    is_token_valid: bool, autojump_clock: MockClock
) -> None:
    """If the member does not answer a progress request, the client moves to an upstream stream of its own, where other
    clients' watches cannot delay the response. Its requests keep their order. The proxy first checks the token with a
    Range call. If it has expired, the client stays on the shared stream.
    """
    async with sharing_proxy() as proxy:
        creates = [pb.WatchRequest(create_request={"key": key, "watch_id": len(key)}) for key in (b"k", b"kk")]
        sink, response = proxy.open(WATCH, *creates)
        proxy.open(WATCH, creates[0])
        await wait_all_tasks_blocked()
        for watch_id in (1, 2, 3):
            proxy.member.send(watch_response(created=True, watch_id=watch_id))
        await wait_all_tasks_blocked()
        for request in ({"cancel_request": {"watch_id": 2}}, {"progress_request": {}}):
            data = frame(pb.WatchRequest(**request).SerializeToString())
            sink.on_data(data, len(data))
        await proxy.wait_for_calls(RANGE, 1)
        if not is_token_valid:
            proxy.member.fail(3, b"etcdserver: user name is empty")
            await wait_all_tasks_blocked()
            assert [call.head.get(b":path") for call in proxy.upstreams.received].count(WATCH) == 1
            assert not response.is_ended
            return
        proxy.member.respond(b"")
        await proxy.wait_for_calls(RANGE, 2)  # checks for a compaction
        proxy.member.respond(b"")
        await proxy.wait_for_calls(WATCH, 2)
        found = [pb.WatchRequest.FromString(message) for message in proxy.member.messages]
        assert [(request.WhichOneof("request_union"), request.create_request.key) for request in found] == [
            ("create_request", b"kk"),
            ("cancel_request", b""),
            ("create_request", b"k"),
            ("progress_request", b""),
        ]
        for fields in ({"created": True, "watch_id": 1}, {"created": True, "watch_id": 2}, {"watch_id": -1}):
            proxy.member.send(watch_response(**fields))
        await wait_all_tasks_blocked()
        received = [pb.WatchResponse.FromString(message) for message in response.messages]
        assert [(watch.watch_id, watch.canceled) for watch in received[2:]] == [(2, True), (-1, False)]


@pytest.mark.slow
async def test_a_failure_while_a_client_moves_to_a_private_stream_does_not_affect_later_clients(
    autojump_clock: MockClock,
) -> None:
    """An unanswered progress request starts a move to a separate upstream stream, with a token check (a Range call).

    The shared stream fails a few event-loop iterations before that check succeeds. A new client is still served.
    """
    for iterations in 4 * (0, 1, 2, 3, 4, 5):
        async with sharing_proxy() as proxy:
            for _ in range(2):
                sink, _ = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
            await wait_all_tasks_blocked()
            (watches,) = proxy.upstreams.received
            for watch_id in (1, 2):
                watches.send(watch_response(created=True, watch_id=watch_id))
            await wait_all_tasks_blocked()
            data = frame(pb.WatchRequest(progress_request={}).SerializeToString())
            sink.on_data(data, len(data))
            await proxy.wait_for_calls(RANGE, 1)
            token_check = proxy.member
            watches.end(16, b"no")
            for _ in range(iterations):
                await trio.lowlevel.checkpoint()
            token_check.respond(b"")
            await wait_all_tasks_blocked()
            _, other = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
            await wait_all_tasks_blocked()
            proxy.member.send(watch_response(created=True, watch_id=1))
            await wait_all_tasks_blocked()
            assert len(other.messages) == 1


@pytest.mark.parametrize(
    ("fields", "seconds"),
    [((), PROXY_STREAM_LOST_SECONDS), (((b"hasleader", b"true"),), PROXY_STREAM_LEADERLESS_SECONDS)],
)
async def test_a_stream_that_no_member_accepts_fails(fields: Pairs, seconds: float, autojump_clock: MockClock) -> None:
    """The proxy retries for `seconds` before it passes on the error.

    The limit differs if the client requires a leader.
    """
    async with sharing_proxy() as proxy:
        _, response = proxy.open(KEEP_ALIVE, keep_alive_request(1), fields=fields)
        await wait_all_tasks_blocked()
        started_at = trio.current_time()
        while not response.is_ended:
            if proxy.member.reset_code is None:
                proxy.member.fail(14, b"etcdserver: no leader")
            await trio.sleep(0.5)
        assert response.grpc_status == (14, "etcdserver: no leader")
        assert seconds - 1 < trio.current_time() - started_at < seconds + 1


@pytest.mark.parametrize("path", [KEEP_ALIVE, WATCH, OBSERVE])
@pytest.mark.parametrize("is_reopening", [False, True])
async def test_no_leader_is_passed_on_immediately_unless_an_election_may_have_just_begun(
    path: bytes, is_reopening: bool, autojump_clock: MockClock
) -> None:
    async with sharing_proxy() as proxy:
        proxy.upstreams.has_leader = False
        _, response = proxy.open(path, keep_alive_request(0), fields=((b"hasleader", b"true"),))
        await wait_all_tasks_blocked()
        if is_reopening:
            await proxy.lose_member()
        proxy.member.fail(14, b"etcdserver: no leader")
        await wait_all_tasks_blocked()
        assert response.field(b"grpc-message") == (None if is_reopening else b"etcdserver: no leader")


async def test_each_outage_gets_the_full_time_to_resume(autojump_clock: MockClock) -> None:
    async with sharing_proxy() as proxy:
        _, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        for revision in (5, 6):
            proxy.member.lose(may_have_left=True)
            await trio.sleep(1)
            assert not response.is_ended
            proxy.member.send(leader_response(revision))
            await trio.sleep(2 * PROXY_STREAM_LOST_SECONDS)
        assert response.messages == [leader_response(5), leader_response(6)]


async def test_a_shared_watch_resumes_at_the_revision_of_its_oldest_subscriber() -> None:
    """The second client joins at revision 25, before the member has sent the first client's event at 23."""
    async with sharing_proxy() as proxy:

        def send(revision: int, **fields: Any) -> None:
            proxy.member.send(pb.WatchResponse(header={"revision": revision}, **fields).SerializeToString())

        replies = []
        for watch_id, revision in ((1, 20), (2, 25)):
            replies.append(proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))[1])
            await wait_all_tasks_blocked()
            send(revision, created=True, watch_id=watch_id)
            await wait_all_tasks_blocked()
        await proxy.lose_member()
        (resumed,) = [pb.WatchRequest.FromString(message).create_request for message in proxy.member.messages]
        send(26, created=True, watch_id=resumed.watch_id)
        for revision in (23, 26):
            if revision >= resumed.start_revision:
                send(26, watch_id=resumed.watch_id, events=[{"kv": {"key": b"k", "mod_revision": revision}}])
        await wait_all_tasks_blocked()
        received = [[pb.WatchResponse.FromString(message) for message in response.messages] for response in replies]
        revisions = [[event.kv.mod_revision for watch in responses for event in watch.events] for responses in received]
        assert revisions == [[23, 26], [26]]


async def test_a_private_stream_is_closed_when_its_client_leaves() -> None:
    """A private stream is an upstream stream that serves one client. The shared stream stays open for the other."""
    async with sharing_proxy() as proxy:
        proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
        await wait_all_tasks_blocked()
        sink, _ = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k", "start_revision": 100}))
        await wait_all_tasks_blocked()
        shared = proxy.member
        for watch_id in (1, 2):
            shared.send(watch_response(created=True, watch_id=watch_id))
        await proxy.wait_for_calls(WATCH, 2)  # A watch from a future revision moves to a private stream.
        private = proxy.member
        assert private.reset_code is None
        sink.on_reset(8)
        await wait_all_tasks_blocked()
        assert private.reset_code is not None
        assert shared.reset_code is None


def create_request(key: bytes = b"k") -> Any:
    return pb.WatchRequest(create_request={"key": key})


#: A newer member may know field 99, and fail to parse it.
UNKNOWN_FIELD = pb.WatchRequest(create_request=pb.WatchCreateRequest.FromString(b"\x0a\x01k\x98\x06\x01"))


@pytest.mark.parametrize(
    "request_", [create_request(bytes(limits.GRPC_OVERHEAD_BYTES)), UNKNOWN_FIELD], ids=["large", "unknown"]
)
@pytest.mark.parametrize("is_first", [True, False])
async def test_a_watch_request_that_a_member_refuses_ends_only_its_own_stream(request_: Any, is_first: bool) -> None:
    """A request that a member might refuse (too large, or with an unknown field) gets an upstream stream of its own."""
    async with sharing_proxy() as proxy:
        responses = {}
        for name in ("bad", "good") if is_first else ("good", "bad"):
            responses[name] = proxy.open(WATCH, request_ if name == "bad" else create_request())[1]
            await wait_all_tasks_blocked()
        private, shared = proxy.upstreams.received if is_first else reversed(proxy.upstreams.received)
        private.fail(8, b"grpc: received message larger than max")
        shared.send(watch_response(created=True, watch_id=1))
        await wait_all_tasks_blocked()
        assert responses["bad"].grpc_status == (8, "grpc: received message larger than max")
        assert (len(responses["good"].messages), responses["good"].is_ended, len(shared.messages)) == (1, False, 1)


async def test_an_oversized_watch_request_is_not_retried_after_a_failover(autojump_clock: MockClock) -> None:
    """The next member refuses the resumed watch as too large. The client gets that error instead of another retry."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(WATCH, create_request())
        await wait_all_tasks_blocked()
        await proxy.lose_member()
        proxy.member.fail(8, b"grpc: received message larger than max")
        await wait_all_tasks_blocked()
        assert response.grpc_status[0] == 8


async def test_a_client_with_many_watches_moves_to_a_private_stream_before_it_fills_the_shared_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watch_service, "PROXY_SHARED_WATCHES", 10)
    async with sharing_proxy() as proxy:
        proxy.open(WATCH, create_request())
        await wait_all_tasks_blocked()
        proxy.open(WATCH, *(create_request(b"%d" % number) for number in range(30)))
        await wait_all_tasks_blocked()
        shared, private = proxy.upstreams.received
        assert (len(shared.messages) <= 10, len(private.messages)) == (True, 30)


@pytest.mark.parametrize(
    ("path", "request_"), [(WATCH, create_request()), (KEEP_ALIVE, keep_alive_request(1))], ids=["watch", "keep-alive"]
)
async def test_a_client_that_floods_a_shared_stream_is_throttled_without_blocking_others(
    path: bytes, request_: Any
) -> None:
    async with sharing_proxy() as proxy:
        proxy.open(path, *[request_] * (QUEUED_REQUESTS + 100))
        await wait_all_tasks_blocked()
        forwarded = len(proxy.member.messages)
        assert forwarded <= QUEUED_REQUESTS + 1
        proxy.open(path, request_)
        await wait_all_tasks_blocked()
        assert len(proxy.member.messages) == forwarded + 1
        for number in range(1, 201):
            proxy.member.send(
                keep_alive_responses(1)[0] if path == KEEP_ALIVE else watch_response(created=True, watch_id=number)
            )
        await wait_all_tasks_blocked()
        assert len(proxy.member.messages) > QUEUED_REQUESTS + 100


async def test_an_election_observer_that_does_not_read_applies_backpressure_to_the_member() -> None:
    """While the client has too many unsent bytes, the proxy withholds flow-control credit from the member and reserves
    the upstream connection for that client. `on_drained` signals that the client has caught up.
    """
    async with sharing_proxy() as proxy:
        sink, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        proxy.link.unsent = limits.STREAM_UNSENT_BYTES + 1
        for revision in (5, 6, 7):
            proxy.member.send(leader_response(revision))
            await wait_all_tasks_blocked()
        assert proxy.upstreams.acknowledged_bytes == len(frame(leader_response(5)))
        assert proxy.upstreams.reserved_for is proxy.link.peer
        proxy.link.unsent = 0
        sink.on_drained()
        assert (proxy.upstreams.acknowledged_bytes, proxy.upstreams.reserved_for) == (len(response.body), None)
        assert response.messages == [leader_response(5), leader_response(6), leader_response(7)]


async def test_a_malformed_observe_request_fails_immediately() -> None:
    async with sharing_proxy() as proxy:
        _, response = proxy.open(OBSERVE, pb.LeaseKeepAliveRequest(ID=1))
        await wait_all_tasks_blocked()
        assert (response.grpc_status[0], proxy.upstreams.received) == (13, [])


@pytest.mark.parametrize("is_expired", [True, False])
async def test_after_a_goaway_a_watch_moves_to_a_new_stream_unless_its_token_has_expired(
    is_expired: bool, autojump_clock: MockClock
) -> None:
    """The proxy checks the token with a Range call, for which "permission denied" means that it is still valid."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(WATCH, create_request(), fields=((b"token", b"t"),))
        await wait_all_tasks_blocked()
        first, upstreams = proxy.member, proxy.upstreams
        upstreams.is_retired_by_server = True
        leaving, upstreams.leaving = upstreams.leaving, trio.Event()
        leaving.set()
        await proxy.wait_for_calls(RANGE, 1)
        proxy.member.fail(*(16, b"etcdserver: invalid auth token") if is_expired else (7, b"permission denied"))
        await trio.sleep(1)
        assert (first.reset_code is None, len(upstreams.received)) == ((True, 2) if is_expired else (False, 3))
        assert not response.is_ended


@pytest.mark.slow
async def test_a_bug_in_one_stream_does_not_stop_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async with sharing_proxy() as proxy:
        responses = []
        for token in (b"a", b"b"):
            responses.append(proxy.open(KEEP_ALIVE, keep_alive_request(1), fields=((b"token", token),))[1])
            await wait_all_tasks_blocked()
        failing, other = proxy.upstreams.received
        with monkeypatch.context() as patch:
            patch.setattr(proxy.link, "send_data", lambda *args: 1 / 0)
            failing.send(keep_alive_responses(1)[0])
            await wait_all_tasks_blocked()
        other.send(keep_alive_responses(1)[0])
        await wait_all_tasks_blocked()
        assert (responses[0].reset_code, responses[1].messages) == (ErrorCode.INTERNAL_ERROR, keep_alive_responses(1))


async def test_an_idle_stream_survives_any_number_of_outages(autojump_clock: MockClock) -> None:
    async with sharing_proxy() as proxy:
        _, response = proxy.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        for _ in range(3):
            proxy.member.lose(may_have_left=True)
            await trio.sleep(2 * PROXY_STREAM_LOST_SECONDS)
        assert (response.is_ended, len(proxy.upstreams.received)) == (False, 4)


LEADER = ((b"hasleader", b"true"),)
GO = (*LEADER, (b"client-api-version", b"3.6"))


@pytest.mark.parametrize("state", ["paused", "silent", "disconnected"])
@pytest.mark.parametrize(
    ("path", "fields", "is_urgent"),
    [
        (KEEP_ALIVE, (), False),
        (KEEP_ALIVE, LEADER, True),
        (KEEP_ALIVE, GO, True),
        (KEEP_ALIVE, GO[1:], True),
        (WATCH, GO, True),
        (WATCH, GO[1:], False),
        (WATCH, LEADER, True),
        (WATCH, (), False),
    ],
)
async def test_only_a_failed_search_ends_urgent_streams_early(path, fields, is_urgent, state, autojump_clock):
    """The status is never "no leader", after which jetcd would close its watcher for good."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(path, keep_alive_request(0), fields=fields)
        await wait_all_tasks_blocked()
        proxy.upstreams.cut_off_detector.is_more_than_pause = state != "paused"
        if state == "disconnected":
            proxy.upstreams.is_available = False
            proxy.member.lose(may_have_left=True)
        for _ in range(90):
            await trio.sleep(0.1)
            proxy.upstreams.finish_round()
        assert not response.is_ended
        proxy.upstreams.cut_off_detector.set()
        await wait_all_tasks_blocked()
        assert response.is_ended == (is_urgent and (state != "paused" or (path == KEEP_ALIVE and GO[1] in fields)))
        if response.is_ended:
            cause = "no endpoint is available" if state == "disconnected" else "http://127.0.0.1:2379 does not respond"
            assert response.grpc_status[0] == 14
            assert response.grpc_status[1].startswith(f"the endpoint was lost: {cause}")


@pytest.mark.parametrize("path", [KEEP_ALIVE, WATCH, OBSERVE])
@pytest.mark.parametrize("is_leaderless", [False, True])
async def test_an_idle_stream_survives_a_second_failover_soon_after_the_first(path, is_leaderless, autojump_clock):
    """It has had no message in between, and its first outage began longer ago than it would wait."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(path, keep_alive_request(0), fields=GO)
        await wait_all_tasks_blocked()
        await proxy.lose_member()
        await trio.sleep(PROXY_STREAM_LEADERLESS_SECONDS + 2)
        proxy.upstreams.healthy_at = trio.current_time() - 2
        if is_leaderless:
            proxy.member.fail(14, b"etcdserver: no leader")
        else:
            proxy.member.lose(may_have_left=True)
        await trio.sleep(1)
        assert (response.is_ended, len(proxy.upstreams.received)) == (False, 3)


async def test_a_keep_alive_response_wakes_only_its_own_client() -> None:
    async with sharing_proxy() as proxy:
        for lease_id in range(50):
            proxy.open(KEEP_ALIVE, keep_alive_request(lease_id))[0].on_end(())
        await wait_all_tasks_blocked()
        woken = []

        class Recorder(trio.abc.Instrument):
            def task_scheduled(self, task: Any) -> None:
                woken.append(task)

        trio.lowlevel.add_instrument(Recorder())
        proxy.member.send(*keep_alive_responses(7))
        await wait_all_tasks_blocked()
        assert len(woken) < 10


async def test_only_a_new_watch_of_go_is_refused_so_that_grpc_repeats_it_at_the_next_endpoint() -> None:
    async with sharing_proxy() as proxy:
        proxy.upstreams.is_available = False
        (_, go), (_, other) = proxy.open(WATCH, fields=GO), proxy.open(WATCH)
        await wait_all_tasks_blocked()
        proxy.upstreams.finish_round()
        await wait_all_tasks_blocked()
        assert go.reset_code == ErrorCode.REFUSED_STREAM
        assert other.grpc_status == (14, "no endpoint is available: nobody is there")


@pytest.mark.parametrize(
    ("options", "is_cut_off", "revisions"),
    [
        ({"progress_notify": True}, True, [50]),
        ({"progress_notify": True}, False, []),
        ({"progress_notify": True, "start_revision": 70}, True, []),
        ({}, True, []),
    ],
)
async def test_a_quiet_watch_that_is_cut_off_learns_where_to_resume(options, is_cut_off, revisions, autojump_clock):
    """Its own last revision, 5, may be compacted. The latest progress response, at 60, is not yet trusted."""
    async with sharing_proxy() as proxy:
        _, response = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k", **options}), fields=GO)
        await wait_all_tasks_blocked()
        watch_id = pb.WatchRequest.FromString(proxy.member.messages[0]).create_request.watch_id
        proxy.member.send(pb.WatchResponse(header={"revision": 5}, watch_id=watch_id, created=True).SerializeToString())
        for revision in (50, 60):
            header = {"revision": revision, "member_id": 7}
            proxy.member.send(pb.WatchResponse(header=header, watch_id=-1).SerializeToString())
            await trio.sleep(watch_service.PROXY_PROGRESS_SECONDS + 2)
        proxy.upstreams.is_available = not is_cut_off
        proxy.upstreams.cluster_generation += not is_cut_off
        proxy.member.lose(may_have_left=True)
        await trio.sleep(3)
        if is_cut_off:
            proxy.upstreams.cut_off_detector.set()
        await wait_all_tasks_blocked()
        assert response.is_ended == bool(options), "a watch that accepts no notifications waits instead"
        await trio.sleep(PROXY_STREAM_LEADERLESS_SECONDS)
        assert response.grpc_status[0] == 14
        expected = [pb.WatchResponse(header={"revision": revision, "member_id": 7}) for revision in revisions]
        assert [pb.WatchResponse.FromString(message) for message in response.messages[1:]] == expected


@pytest.mark.parametrize("path", [KEEP_ALIVE, WATCH])
async def test_a_stream_for_which_the_proxy_logged_in_resumes_with_a_new_token(path, autojump_clock):
    async def renew():
        return "new"

    async with sharing_proxy() as proxy:
        proxy.users.note("app", "old", renew)
        _, response = proxy.open(path, fields=((b"token", b"old"),))
        await wait_all_tasks_blocked()
        await proxy.lose_member()
        calls = [call for call in proxy.upstreams.received if call.head.get(b":path") == path]
        assert [call.head.get(b"token") for call in calls] == [b"old", b"new"]
        assert not response.is_ended


async def test_a_client_that_moves_to_a_private_stream_waits_for_an_election(monkeypatch, autojump_clock):
    """A member refuses a new stream immediately, but would have kept the client's running one."""
    monkeypatch.setattr(watch_service, "PROXY_SHARED_WATCHES", 10)
    fields = ((b"hasleader", b"true"),)
    async with sharing_proxy() as proxy:
        proxy.open(WATCH, create_request(), fields=fields)
        await wait_all_tasks_blocked()
        proxy.upstreams.has_leader = False
        _, response = proxy.open(WATCH, *(create_request(b"%d" % number) for number in range(30)), fields=fields)
        await proxy.wait_for_calls(WATCH, 2)
        proxy.member.fail(14, b"etcdserver: no leader")
        await wait_all_tasks_blocked()
        assert not response.is_ended
