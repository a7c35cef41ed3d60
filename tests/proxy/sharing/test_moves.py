"""A watch that has missed nothing is not cancelled when the proxy moves it to another upstream stream."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.api import etcdserverpb as pb
from dualmode.errors import COMPACTED, Code, RpcError
from dualmode.rpc.grpc.framing import frame
from tests.proxy.sharing.fake_proxy import RANGE, WATCH, sharing_proxy
from tests.proxy.sharing.watch_simulation import Simulation, create


class Member:
    """Plays a member whose watched keys never change, and whose history is compacted up to `revision`."""

    def __init__(self, upstreams):
        self.revision = 5
        self.expired_token = None
        self._upstreams = upstreams
        self._handled = {}

    async def run(self):
        while True:
            for number, call in enumerate(self._upstreams.received):
                requests = call.messages[self._handled.get(number, 0) :]
                self._handled[number] = len(call.messages)
                for request in requests if call.reset_code is None else ():
                    (self._read if call.head.get(b":path") == RANGE else self._watch)(call, request)
            await trio.sleep(0.1)

    def _read(self, call, message):
        if self.expired_token and call.head.get(b"token") == self.expired_token:
            call.fail(Code.UNAUTHENTICATED, b"etcdserver: invalid auth token")
        elif 0 < pb.RangeRequest.FromString(message).revision < self.revision:
            call.fail(COMPACTED.code, COMPACTED.message.encode())
        else:
            call.respond(b"")

    def _watch(self, call, message):
        def send(**fields):
            call.send(pb.WatchResponse(header={"revision": self.revision}, **fields).SerializeToString())

        request = pb.WatchRequest.FromString(message)
        if request.HasField("create_request"):
            create = request.create_request
            send(created=True, watch_id=create.watch_id)
            if 0 < create.start_revision < self.revision:
                send(canceled=True, watch_id=create.watch_id, compact_revision=self.revision)
        elif request.HasField("progress_request"):
            send(watch_id=-1)


@pytest.mark.parametrize("cause", ["long key", "future revision", "GOAWAY", "failover"])
async def test_a_quiet_watch_survives_a_move_after_a_compaction(cause, autojump_clock):
    async with sharing_proxy() as proxy, trio.open_nursery() as nursery:
        member, upstreams = Member(proxy.upstreams), proxy.upstreams
        nursery.start_soon(member.run)
        for _ in range(2):
            sink, response = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"quiet"}))
        await trio.sleep(0.5)
        member.revision = 50
        create = {"key": b"quiet"}
        if cause in ("GOAWAY", "failover"):
            upstreams.is_retired, upstreams.is_retired_by_server = True, cause == "GOAWAY"
            leaving, upstreams.leaving = upstreams.leaving, trio.Event()
            leaving.set()
        else:
            create = {"key": bytes(20_000)} if cause == "long key" else {"key": b"k", "start_revision": 99}
            data = frame(pb.WatchRequest(create_request=create).SerializeToString())
            sink.on_data(data, len(data))
        await trio.sleep(5)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        _, moved = (call for call in upstreams.received if call.head.get(b":path") == WATCH)
        keys = {pb.WatchRequest.FromString(message).create_request.key for message in moved.messages}
        assert keys - {b""} == {b"quiet", create["key"]}
        assert not any(pb.WatchResponse.FromString(message).canceled for message in response.messages)


@pytest.mark.parametrize("cause", ["long key", "expired token"])
async def test_a_watch_is_not_moved_to_another_cluster(cause, autojump_clock):
    """The client must move just after the switch, before its stream has noticed. Its revisions mean nothing there."""
    async with sharing_proxy() as proxy, trio.open_nursery() as nursery:
        member, upstreams = Member(proxy.upstreams), proxy.upstreams
        nursery.start_soon(member.run)
        tokens = ("old", "new") if cause == "expired token" else ("old", "old")
        for token in tokens:
            proxy.users.note("alice", token)
            fields = ((b"token", token.encode()),)
            sink, response = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"quiet"}), fields=fields)
            await trio.sleep(0.5)
        await trio.sleep(5)
        (shared,) = (call for call in upstreams.received if call.head.get(b":path") == WATCH)
        upstreams.cluster_generation += 1
        member.expired_token = b"old" if cause == "expired token" else None
        data = frame(pb.WatchRequest(create_request={"key": bytes(20_000)}).SerializeToString())
        sink.on_data(data, len(data))
        await trio.sleep(1)
        shared.lose(may_have_left=True)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
        assert response.is_ended
        assert response.grpc_status[0] == Code.UNAVAILABLE


@pytest.mark.parametrize("is_member_lost", [False, True])
@pytest.mark.parametrize(("compacted", "is_cancelled"), [(21, False), (22, True)])
def test_a_moved_watch_resumes_where_its_client_would(compacted, is_cancelled, is_member_lost):
    """The quiet watch starts at revision 10, and its client has received a progress response at 20."""
    sim, private = Simulation(), Simulation()
    client, stream = sim.client()
    sim.shared.create(stream, create(b"a"))
    sim.deliver()
    sim.put_elsewhere(10)
    sim.shared.request_progress(stream)
    sim.deliver()
    if is_member_lost:
        sim.shared.interrupt(RpcError(Code.UNAVAILABLE, "lost"))
    private.member.revision, private.member.compacted = 25, compacted
    private.shared.take_over(sim.shared, stream)
    private.deliver()
    private.member.put(b"a")
    private.deliver()
    assert any(response.canceled for response in client.received) == is_cancelled
    assert client.revisions(0) == ([] if is_cancelled else [26])
