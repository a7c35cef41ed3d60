"""Keep-alives, observers and watches that resume at another fake member."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api import v3electionpb
from dualmode.http.interface import ErrorCode, Pairs
from dualmode.http.routing import Sink
from dualmode.proxy.limits import QUEUED_REQUESTS
from dualmode.proxy.sharing import watch_service
from dualmode.proxy.sharing.keep_alive_service import KeepAliveService
from dualmode.proxy.sharing.observe_service import ObserveService
from dualmode.proxy.sharing.resumable_call import PROXY_STREAM_LEADERLESS_SECONDS, PROXY_STREAM_LOST_SECONDS
from dualmode.proxy.sharing.token_users import TokenUsers
from dualmode.proxy.sharing.watch_service import SharedWatchService
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.method_table import MethodTable
from tests.edge.peers import until
from tests.proxy.fake_upstreams import Asked, FakeUpstreams
from tests.rpc.fake_link import Answer, FakeLink, grpc_head, present

KEEP_ALIVE = b"/etcdserverpb.Lease/LeaseKeepAlive"
OBSERVE = b"/v3electionpb.Election/Observe"
WATCH = b"/etcdserverpb.Watch/Watch"
RANGE = b"/etcdserverpb.KV/Range"


class Case:
    """The clients of one proxy, and the calls that its members have received."""

    def __init__(self, nursery: trio.Nursery, upstreams: FakeUpstreams, methods: list[Any]) -> None:
        self.upstreams = upstreams
        self._routes = grpc_routes(MethodTable(methods))
        self.link = FakeLink(nursery)
        self._newest = -1

    def open(self, path: bytes, *messages: Any, fields: Pairs = ()) -> tuple[Sink, Answer]:
        self._newest += 2
        sink = present(self._routes[path].serve(self.link, self._newest, grpc_head(path, *fields), b""))
        for message in messages:
            data = frame(message.SerializeToString())
            sink.on_data(data, len(data))
        return sink, self.link.answer(self._newest)

    def ask(self, path: bytes, message: Any) -> Answer:
        """Make a unary call."""
        self._newest += 2
        self._routes[path].serve(self.link, self._newest, grpc_head(path), frame(message.SerializeToString()))
        return self.link.answer(self._newest)

    @property
    def member(self) -> Asked:
        """The newest stream that a member has received."""
        return self.upstreams.asked[-1]

    async def until_asked(self, path: bytes, count: int) -> None:
        """Wait until the members have received `count` calls of this method."""
        await until(lambda: sum(asked.head.get(b":path") == path for asked in self.upstreams.asked) >= count)
        await wait_all_tasks_blocked()

    async def lose_member(self) -> None:
        """Drop the current member and wait until the stream resumes at the next one."""
        count = len(self.upstreams.asked)
        self.member.lose(may_have_left=True)
        await until(lambda: len(self.upstreams.asked) > count)
        await wait_all_tasks_blocked()


@asynccontextmanager
async def serving() -> AsyncIterator[Case]:
    upstreams: Any = FakeUpstreams()
    async with trio.open_nursery() as nursery:
        users = TokenUsers(upstreams)
        watches, keep_alives = SharedWatchService(upstreams, users), KeepAliveService(upstreams, users)
        await nursery.start(watches.run)
        await nursery.start(keep_alives.run)
        methods = [
            *users.methods(),
            *watches.methods(),
            *keep_alives.methods(),
            *ObserveService(upstreams, users).methods(),
        ]
        yield Case(nursery, upstreams, methods)
        nursery.cancel_scope.cancel()


def keep(lease_id: int) -> Any:
    return pb.LeaseKeepAliveRequest(ID=lease_id)


def kept(*leases: int) -> list[bytes]:
    return [pb.LeaseKeepAliveResponse(ID=lease_id, TTL=9).SerializeToString() for lease_id in leases]


def asked_for(asked: Asked) -> list[int]:
    return [pb.LeaseKeepAliveRequest.FromString(message).ID for message in asked.messages]


async def test_keep_alives_of_many_clients_share_one_stream() -> None:
    async with serving() as case:
        clients = [case.open(KEEP_ALIVE, keep(number // 2)) for number in range(50)]
        await wait_all_tasks_blocked()
        assert len(case.upstreams.asked) == 1
        assert sorted(asked_for(case.member)) == [number // 2 for number in range(50)]
        for message in kept(*asked_for(case.member)):
            case.member.send(message)
        await wait_all_tasks_blocked()
        for number, (_, answer) in enumerate(clients):
            assert answer.messages == kept(number // 2)


async def test_callers_with_different_tokens_have_separate_streams() -> None:
    async with serving() as case:
        for token in (b"a", b"b", b"a"):
            case.open(KEEP_ALIVE, keep(1), fields=((b"token", token),))
            await wait_all_tasks_blocked()
        assert [asked.head.get(b"token") for asked in case.upstreams.asked] == [b"a", b"b"]


async def test_unanswered_keep_alives_are_resent_to_the_next_member() -> None:
    async with serving() as case:
        _, one = case.open(KEEP_ALIVE, keep(1))
        _, two = case.open(KEEP_ALIVE, keep(2))
        await wait_all_tasks_blocked()
        case.member.send(kept(1)[0])
        await case.lose_member()
        assert asked_for(case.member) == [2]
        case.member.send(kept(2)[0])
        await wait_all_tasks_blocked()
        assert (one.messages, two.messages) == (kept(1), kept(2))


async def test_a_half_closed_client_is_answered_and_the_last_one_closes_the_stream() -> None:
    async with serving() as case:
        sink, answer = case.open(KEEP_ALIVE, keep(1))
        other, _ = case.open(KEEP_ALIVE)
        sink.on_end(())
        await wait_all_tasks_blocked()
        assert not answer.is_ended
        case.member.send(kept(1)[0])
        await wait_all_tasks_blocked()
        assert (answer.messages, answer.grpc_status) == (kept(1), (0, ""))
        assert case.member.reset_code is None
        other.on_reset(8)
        await wait_all_tasks_blocked()
        assert case.member.reset_code is not None


async def test_a_refused_lease_ends_only_the_client_that_renews_it() -> None:
    denied = 7, b"etcdserver: permission denied"
    async with serving() as case:
        answers = []
        for lease_id in (1, 2, 3):
            answers.append(case.open(KEEP_ALIVE, keep(lease_id))[1])
            await wait_all_tasks_blocked()
        idle = case.open(KEEP_ALIVE)[1]
        case.member.fail(*denied)
        await case.until_asked(KEEP_ALIVE, 5)
        _, *private, reopened = case.upstreams.asked
        assert [asked_for(asked) for asked in (*private, reopened)] == [[1], [2], [3], []]
        private[0].send(kept(1)[0])
        private[1].fail(*denied)
        private[2].send(kept(3)[0])
        await wait_all_tasks_blocked()
        assert answers[1].grpc_status == (7, "etcdserver: permission denied")
        assert [answer.messages for answer in answers] == [kept(1), [], kept(3)]
        assert not any(answer.is_ended for answer in (answers[0], answers[2], idle))


@pytest.mark.parametrize("message", ["etcdserver: permission denied", "etcdserver: invalid auth token"])
async def test_a_refused_observer_is_not_retried(message: str) -> None:
    async with serving() as case:
        _, answer = case.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await case.until_asked(OBSERVE, 1)
        case.member.fail(2, message.encode())
        await wait_all_tasks_blocked()
        assert answer.grpc_status == (2, message)


async def test_a_stream_is_not_resumed_at_another_cluster() -> None:
    async with serving() as case:
        _, answer = case.open(KEEP_ALIVE, keep(1))
        await case.until_asked(KEEP_ALIVE, 1)
        case.upstreams.cluster_generation += 1
        case.member.lose(may_have_left=True)
        await until(lambda: answer.is_ended)
        assert (answer.grpc_status[0], len(case.upstreams.asked)) == (14, 1)


async def test_an_authentication_error_is_passed_to_the_clients() -> None:
    async with serving() as case:
        clients = [case.open(KEEP_ALIVE, keep(number)) for number in range(2)]
        await wait_all_tasks_blocked()
        case.member.fail(16, b"etcdserver: invalid auth token")
        await wait_all_tasks_blocked()
        assert [answer.grpc_status for _, answer in clients] == [(16, "etcdserver: invalid auth token")] * 2
        assert len(case.upstreams.asked) == 1


def leader(revision: int, made_at: int = 3) -> bytes:
    kv = {"key": b"e/1", "value": b"%d" % revision, "create_revision": made_at, "mod_revision": revision}
    return bytes(v3electionpb.LeaderResponse(kv=kv).SerializeToString())


async def test_an_observer_receives_each_leader_once() -> None:
    async with serving() as case:
        sink, answer = case.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        sink.on_end(())
        await wait_all_tasks_blocked()
        assert case.member.is_ended
        case.member.send(leader(5))
        await case.lose_member()
        assert v3electionpb.LeaderRequest.FromString(case.member.messages[0]).name == b"e"
        for revision in (4, 5, 7):  # the new member lags
            case.member.send(leader(revision))
        await wait_all_tasks_blocked()
        assert answer.messages == [leader(5), leader(7)]
        sink.on_reset(8)
        await wait_all_tasks_blocked()
        assert case.member.reset_code is not None


async def test_an_observer_receives_a_new_leader_whose_key_is_older() -> None:
    """The new leader's key was written before the previous leader's last proclamation."""
    async with serving() as case:
        _, answer = case.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        told = [leader(3), leader(9), leader(4, made_at=4)]
        for message in told:
            case.member.send(message)
        await case.lose_member()
        case.member.send(leader(9))  # the new member lags
        await wait_all_tasks_blocked()
        assert answer.messages == told


async def test_a_watch_resumes_after_the_last_delivered_revision() -> None:
    async with serving() as case:
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
        _, answer = case.open(WATCH, create)
        await wait_all_tasks_blocked()

        def send(**fields: Any) -> None:
            case.member.send(pb.WatchResponse(header={"revision": 20}, **fields).SerializeToString())

        send(created=True, watch_id=1)
        send(watch_id=1, events=[{"kv": {"key": b"k", "mod_revision": 21}}])
        await case.lose_member()
        (again,) = [pb.WatchRequest.FromString(message).create_request for message in case.member.messages]
        assert (again.key, again.start_revision) == (b"k", 21)
        send(created=True, watch_id=again.watch_id)
        send(watch_id=again.watch_id, events=[{"kv": {"key": b"k", "mod_revision": 21}}])
        send(watch_id=again.watch_id, events=[{"kv": {"key": b"k", "mod_revision": 22}}])
        await wait_all_tasks_blocked()
        heard = [pb.WatchResponse.FromString(message) for message in answer.messages]
        assert [one.created for one in heard] == [True, False, False]
        assert [event.kv.mod_revision for one in heard for event in one.events] == [21, 22]


def watch_response(**fields: Any) -> bytes:
    return bytes(pb.WatchResponse(header={"revision": 20}, **fields).SerializeToString())


@pytest.mark.parametrize("is_taken", [True, False])
async def test_a_client_with_a_stalled_progress_request_gets_a_private_stream(
    is_taken: bool, autojump_clock: MockClock
) -> None:
    """On a private stream, other clients' watches cannot delay the response, and requests keep their order.

    A client whose token has expired stays on the shared stream.
    """
    async with serving() as case:
        creates = [pb.WatchRequest(create_request={"key": key, "watch_id": len(key)}) for key in (b"k", b"kk")]
        sink, answer = case.open(WATCH, *creates)
        case.open(WATCH, creates[0])
        await wait_all_tasks_blocked()
        for watch_id in (1, 2, 3):
            case.member.send(watch_response(created=True, watch_id=watch_id))
        await wait_all_tasks_blocked()
        for request in ({"cancel_request": {"watch_id": 2}}, {"progress_request": {}}):
            data = frame(pb.WatchRequest(**request).SerializeToString())
            sink.on_data(data, len(data))
        await case.until_asked(RANGE, 1)
        if not is_taken:
            case.member.fail(3, b"etcdserver: user name is empty")
            await wait_all_tasks_blocked()
            assert [asked.head.get(b":path") for asked in case.upstreams.asked].count(WATCH) == 1
            assert not answer.is_ended
            return
        case.member.answer(b"")
        await case.until_asked(WATCH, 2)
        found = [pb.WatchRequest.FromString(message) for message in case.member.messages]
        assert [(one.WhichOneof("request_union"), one.create_request.key) for one in found] == [
            ("create_request", b"kk"),
            ("cancel_request", b""),
            ("create_request", b"k"),
            ("progress_request", b""),
        ]
        for fields in ({"created": True, "watch_id": 1}, {"created": True, "watch_id": 2}, {"watch_id": -1}):
            case.member.send(watch_response(**fields))
        await wait_all_tasks_blocked()
        told = [pb.WatchResponse.FromString(message) for message in answer.messages]
        assert [(one.watch_id, one.canceled) for one in told[2:]] == [(2, True), (-1, False)]


@pytest.mark.slow
async def test_a_stream_that_fails_during_a_move_does_not_affect_other_clients(autojump_clock: MockClock) -> None:
    """The result of the token check arrives a few event-loop iterations after the client's watches have ended."""
    for turns in 4 * (0, 1, 2, 3, 4, 5):
        async with serving() as case:
            for _ in range(2):
                sink, _ = case.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
            await wait_all_tasks_blocked()
            (watches,) = case.upstreams.asked
            for watch_id in (1, 2):
                watches.send(watch_response(created=True, watch_id=watch_id))
            await wait_all_tasks_blocked()
            data = frame(pb.WatchRequest(progress_request={}).SerializeToString())
            sink.on_data(data, len(data))
            await case.until_asked(RANGE, 1)
            question = case.member
            watches.end(16, b"no")
            for _ in range(turns):
                await trio.lowlevel.checkpoint()
            question.answer(b"")
            await wait_all_tasks_blocked()
            _, other = case.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
            await wait_all_tasks_blocked()
            case.member.send(watch_response(created=True, watch_id=1))
            await wait_all_tasks_blocked()
            assert len(other.messages) == 1


@pytest.mark.parametrize(
    ("fields", "seconds"),
    [((), PROXY_STREAM_LOST_SECONDS), (((b"hasleader", b"true"),), PROXY_STREAM_LEADERLESS_SECONDS)],
)
async def test_a_stream_that_no_member_accepts_fails(fields: Pairs, seconds: float, autojump_clock: MockClock) -> None:
    async with serving() as case:
        _, answer = case.open(KEEP_ALIVE, keep(1), fields=fields)
        await wait_all_tasks_blocked()
        begun = trio.current_time()
        while not answer.is_ended:
            if case.member.reset_code is None:
                case.member.fail(14, b"etcdserver: no leader")
            await trio.sleep(0.5)
        assert answer.grpc_status == (14, "etcdserver: no leader")
        assert seconds - 1 < trio.current_time() - begun < seconds + 1


async def test_each_outage_gets_the_full_time_to_resume(autojump_clock: MockClock) -> None:
    async with serving() as case:
        _, answer = case.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        for revision in (5, 6):
            case.member.lose(may_have_left=True)
            await trio.sleep(1)
            assert not answer.is_ended
            case.member.send(leader(revision))
            await trio.sleep(2 * PROXY_STREAM_LOST_SECONDS)
        assert answer.messages == [leader(5), leader(6)]


async def test_a_shared_watch_resumes_at_the_revision_of_its_oldest_subscriber() -> None:
    """The second client joins at revision 25, before the member has sent the first client's event at 23."""
    async with serving() as case:

        def send(revision: int, **fields: Any) -> None:
            case.member.send(pb.WatchResponse(header={"revision": revision}, **fields).SerializeToString())

        answers = []
        for watch_id, revision in ((1, 20), (2, 25)):
            answers.append(case.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))[1])
            await wait_all_tasks_blocked()
            send(revision, created=True, watch_id=watch_id)
            await wait_all_tasks_blocked()
        await case.lose_member()
        (again,) = [pb.WatchRequest.FromString(message).create_request for message in case.member.messages]
        send(26, created=True, watch_id=again.watch_id)
        for revision in (23, 26):
            if revision >= again.start_revision:
                send(26, watch_id=again.watch_id, events=[{"kv": {"key": b"k", "mod_revision": revision}}])
        await wait_all_tasks_blocked()
        received = [[pb.WatchResponse.FromString(message) for message in answer.messages] for answer in answers]
        revisions = [[event.kv.mod_revision for one in responses for event in one.events] for responses in received]
        assert revisions == [[23, 26], [26]]


async def test_a_private_stream_is_closed_when_its_client_leaves() -> None:
    async with serving() as case:
        case.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
        await wait_all_tasks_blocked()
        sink, _ = case.open(WATCH, pb.WatchRequest(create_request={"key": b"k", "start_revision": 100}))
        await wait_all_tasks_blocked()
        shared = case.member
        for watch_id in (1, 2):
            shared.send(watch_response(created=True, watch_id=watch_id))
        await case.until_asked(WATCH, 2)  # A watch from a future revision moves to a private stream.
        private = case.member
        assert private.reset_code is None
        sink.on_reset(8)
        await wait_all_tasks_blocked()
        assert private.reset_code is not None
        assert shared.reset_code is None


def create(key: bytes = b"k") -> Any:
    return pb.WatchRequest(create_request={"key": key})


#: A newer member may know field 99, and fail to parse it.
UNKNOWN_FIELD = pb.WatchRequest(create_request=pb.WatchCreateRequest.FromString(b"\x0a\x01k\x98\x06\x01"))


@pytest.mark.parametrize(
    "request_", [create(bytes(limits.GRPC_OVERHEAD_BYTES)), UNKNOWN_FIELD], ids=["large", "unknown"]
)
@pytest.mark.parametrize("is_first", [True, False])
async def test_a_watch_request_that_a_member_refuses_ends_only_its_own_stream(request_: Any, is_first: bool) -> None:
    async with serving() as case:
        answers = {}
        for name in ("bad", "good") if is_first else ("good", "bad"):
            answers[name] = case.open(WATCH, request_ if name == "bad" else create())[1]
            await wait_all_tasks_blocked()
        private, shared = case.upstreams.asked if is_first else reversed(case.upstreams.asked)
        private.fail(8, b"grpc: received message larger than max")
        shared.send(watch_response(created=True, watch_id=1))
        await wait_all_tasks_blocked()
        assert answers["bad"].grpc_status == (8, "grpc: received message larger than max")
        assert (len(answers["good"].messages), answers["good"].is_ended, len(shared.messages)) == (1, False, 1)


async def test_an_oversized_watch_request_is_not_retried_after_a_failover(autojump_clock: MockClock) -> None:
    async with serving() as case:
        _, answer = case.open(WATCH, create())
        await wait_all_tasks_blocked()
        await case.lose_member()
        case.member.fail(8, b"grpc: received message larger than max")
        await wait_all_tasks_blocked()
        assert answer.grpc_status[0] == 8


async def test_a_client_with_many_watches_leaves_the_limit_of_a_stream_to_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watch_service, "PROXY_SHARED_WATCHES", 10)
    async with serving() as case:
        case.open(WATCH, create())
        await wait_all_tasks_blocked()
        case.open(WATCH, *(create(b"%d" % number) for number in range(30)))
        await wait_all_tasks_blocked()
        shared, private = case.upstreams.asked
        assert (len(shared.messages) <= 10, len(private.messages)) == (True, 30)


@pytest.mark.parametrize(("path", "request_"), [(WATCH, create()), (KEEP_ALIVE, keep(1))], ids=["watch", "keep-alive"])
async def test_a_flood_of_requests_is_held_back_and_lets_other_clients_pass(path: bytes, request_: Any) -> None:
    async with serving() as case:
        case.open(path, *[request_] * (QUEUED_REQUESTS + 100))
        await wait_all_tasks_blocked()
        forwarded = len(case.member.messages)
        assert forwarded <= QUEUED_REQUESTS + 1
        case.open(path, request_)
        await wait_all_tasks_blocked()
        assert len(case.member.messages) == forwarded + 1
        for number in range(1, 201):
            case.member.send(kept(1)[0] if path == KEEP_ALIVE else watch_response(created=True, watch_id=number))
        await wait_all_tasks_blocked()
        assert len(case.member.messages) > QUEUED_REQUESTS + 100


async def test_an_observer_that_does_not_read_holds_the_member_back() -> None:
    async with serving() as case:
        sink, answer = case.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        case.link.unsent = limits.STREAM_UNSENT_BYTES + 1
        for revision in (5, 6, 7):
            case.member.send(leader(revision))
            await wait_all_tasks_blocked()
        assert case.upstreams.acknowledged_bytes == len(frame(leader(5)))
        assert case.upstreams.reserved_for is case.link.peer
        case.link.unsent = 0
        sink.on_drained()
        assert (case.upstreams.acknowledged_bytes, case.upstreams.reserved_for) == (len(answer.body), None)
        assert answer.messages == [leader(5), leader(6), leader(7)]


async def test_a_malformed_observe_request_fails_immediately() -> None:
    async with serving() as case:
        _, answer = case.open(OBSERVE, pb.LeaseKeepAliveRequest(ID=1))
        await wait_all_tasks_blocked()
        assert (answer.grpc_status[0], case.upstreams.asked) == (13, [])


@pytest.mark.parametrize("is_expired", [True, False])
async def test_a_watch_that_cannot_be_reopened_outlives_a_goaway(is_expired: bool, autojump_clock: MockClock) -> None:
    async with serving() as case:
        _, answer = case.open(WATCH, create(), fields=((b"token", b"t"),))
        await wait_all_tasks_blocked()
        first, upstreams = case.member, case.upstreams
        upstreams.is_retired_by_server = True
        leaving, upstreams.leaving = upstreams.leaving, trio.Event()
        leaving.set()
        await case.until_asked(RANGE, 1)
        case.member.fail(*(16, b"etcdserver: invalid auth token") if is_expired else (7, b"permission denied"))
        await trio.sleep(1)
        assert (first.reset_code is None, len(upstreams.asked)) == ((True, 2) if is_expired else (False, 3))
        assert not answer.is_ended


async def test_a_bug_in_one_stream_does_not_stop_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as case:
        answers = []
        for token in (b"a", b"b"):
            answers.append(case.open(KEEP_ALIVE, keep(1), fields=((b"token", token),))[1])
            await wait_all_tasks_blocked()
        failing, other = case.upstreams.asked
        with monkeypatch.context() as patch:
            patch.setattr(case.link, "send_data", lambda *args: 1 / 0)
            failing.send(kept(1)[0])
            await wait_all_tasks_blocked()
        other.send(kept(1)[0])
        await wait_all_tasks_blocked()
        assert (answers[0].reset_code, answers[1].messages) == (ErrorCode.INTERNAL_ERROR, kept(1))


async def test_an_idle_stream_survives_any_number_of_outages(autojump_clock: MockClock) -> None:
    async with serving() as case:
        _, answer = case.open(OBSERVE, v3electionpb.LeaderRequest(name=b"e"))
        await wait_all_tasks_blocked()
        for _ in range(3):
            case.member.lose(may_have_left=True)
            await trio.sleep(2 * PROXY_STREAM_LOST_SECONDS)
        assert (answer.is_ended, len(case.upstreams.asked)) == (False, 4)
