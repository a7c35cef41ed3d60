"""Large reads send a bounded amount per event-loop iteration and let other requests run."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from google.protobuf import json_format

from dualmode.api import etcdserverpb as pb
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Route
from dualmode.member.server import MemberServer
from dualmode.member.state.kv.counts import CountBounds, CountIncompleteError
from dualmode.rpc.gateway.json_encode import encode
from dualmode.rpc.gateway.routes import json_routes
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.method_table import MethodTable
from tests.member.harness import running_member, submit
from tests.rpc.fake_link import FakeLink, grpc_head
from tests.rpc.iterations import IterationCounter

pytestmark = pytest.mark.slow

KEY_COUNT = 60
VALUE_BYTES = 100_000
#: The size of one step plus the record that fills it.
ITERATION_BYTES = 256 * 1024 + VALUE_BYTES + 100


class CountingLink(FakeLink):
    """A link that records how much was sent in each event-loop iteration."""

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__(nursery)
        self.iterations = IterationCounter()
        trio.lowlevel.add_instrument(self.iterations)
        self.sent = Counter[int]()

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self.sent[self.iterations.number] += len(data)
        super().send_data(stream_id, data, end)

    def respond(self, stream_id: int, *args: Any) -> None:
        self.sent[self.iterations.number] += len(args[1])
        super().respond(stream_id, *args)


async def fill(member: MemberServer) -> None:
    for number in range(KEY_COUNT):
        await submit(member, pb.PutRequest(key=b"a%02d" % number, value=bytes([number]) * VALUE_BYTES))


async def wait_for_response(link: FakeLink) -> None:
    with trio.fail_after(20):
        while not link.response().is_ended:
            await trio.lowlevel.checkpoint()


def route_of(member: MemberServer, path: bytes) -> Route:
    table = MethodTable(member.methods())
    return (grpc_routes(table) | json_routes(table))[path]


async def test_a_large_response_is_consistent_and_does_not_block_writes(tmp_path: Path) -> None:
    """A 6 MB range is read while its keys are overwritten. `link.sent` is the bytes sent per event-loop iteration."""
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link = CountingLink(nursery)
        route = route_of(member, b"/etcdserverpb.KV/Range")
        request = pb.RangeRequest(key=b"a", range_end=b"b").SerializeToString()
        route.serve(link, 1, grpc_head(b"/etcdserverpb.KV/Range"), frame(request))
        written = 0
        while not link.response().is_ended:
            await submit(
                member,
                pb.PutRequest(key=b"a%02d" % (KEY_COUNT - 1 - written % KEY_COUNT), value=b"later"),
            )
            written += 1
        assert link.response().grpc_status == (0, "")
        [message] = link.response().messages
        response = pb.RangeResponse.FromString(message)
        assert written, "no write was served during the read"
        assert response.count == len(response.kvs) == KEY_COUNT
        assert max(kv.mod_revision for kv in response.kvs) <= response.header.revision
        assert {len(kv.value) for kv in response.kvs} - {VALUE_BYTES, len(b"later")} == set()
        assert max(link.sent.values()) < ITERATION_BYTES


ALL_KEYS = pb.RangeRequest(key=b"a", range_end=b"b")
SORTED = pb.RangeRequest(key=b"a", range_end=b"b", sort_target="MOD", sort_order="DESCEND")
#: For each path, a request and how often each value appears in its response.
LARGE_READS = {
    b"/etcdserverpb.KV/Range": (SORTED, 1),
    b"/etcdserverpb.KV/Txn": (
        pb.TxnRequest(
            compare=[pb.Compare(key=b"a", range_end=b"b", result="GREATER", target="VERSION", version=0)],
            success=[
                pb.RequestOp(request_range=ALL_KEYS),
                pb.RequestOp(request_txn=pb.TxnRequest(success=[pb.RequestOp(request_range=SORTED)])),
            ],
        ),
        2,
    ),
    b"/etcdserverpb.KV/RangeStream": (ALL_KEYS, 1),
}
#: A transaction of single-key reads takes its own fast path.
SINGLE_KEY_READS = pb.TxnRequest(
    success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a%02d" % number)) for number in range(KEY_COUNT)]
)


@pytest.mark.parametrize(
    ("path", "read_request", "copies"),
    [
        *((path, *read_request) for path, read_request in LARGE_READS.items()),
        (b"/etcdserverpb.KV/Txn", SINGLE_KEY_READS, 1),
    ],
)
async def test_every_kind_of_large_response_is_sent_incrementally(
    tmp_path: Path, path: bytes, read_request: Any, copies: int
) -> None:
    """`link.sent` is the bytes sent per event-loop iteration.

    Each stored value appears `copies` times in the response.
    """
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link = CountingLink(nursery)
        route_of(member, path).serve(link, 1, grpc_head(path), frame(read_request.SerializeToString()))
        await wait_for_response(link)
        assert link.response().grpc_status == (0, "")
        response = b"".join(link.response().messages)
        assert {response.count(bytes([number]) * VALUE_BYTES) for number in range(1, KEY_COUNT)} == {copies}
        assert max(link.sent.values()) < ITERATION_BYTES


@pytest.mark.parametrize(("path", "name"), [("/v3/kv/range", "KV/Range"), ("/v3/kv/txn", "KV/Txn")])
async def test_a_large_json_response_is_sent_incrementally(tmp_path: Path, path: str, name: str) -> None:
    request, _ = LARGE_READS[b"/etcdserverpb." + name.encode()]
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link = CountingLink(nursery)
        head = RequestHead(b"POST", b"http", b"localhost", path.encode(), ())
        route_of(member, path.encode()).serve(link, 1, head, json_format.MessageToJson(request).encode())
        await wait_for_response(link)
        grpc_link = CountingLink(nursery)
        grpc_path = b"/etcdserverpb." + name.encode()
        route_of(member, grpc_path).serve(grpc_link, 1, grpc_head(grpc_path), frame(request.SerializeToString()))
        await wait_for_response(grpc_link)
        response = (pb.RangeResponse if name == "KV/Range" else pb.TxnResponse).FromString(
            grpc_link.response().messages[0]
        )
        assert link.response().body.decode() == encode(response)
        assert max(link.sent.values()) < 2 * ITERATION_BYTES


@pytest.mark.parametrize("target", ["KEY", "MOD"])
async def test_a_large_page_in_key_order_leaves_the_count_for_the_next(tmp_path: Path, target: Any) -> None:
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        revision, counts = member.store.revision, member.services.kv.counts
        await submit(member, pb.DeleteRangeRequest(key=b"a59"))
        counts.on_change(None)  # as after a restart
        link, path = FakeLink(nursery), b"/etcdserverpb.KV/Range"
        request = pb.RangeRequest(key=b"a", range_end=b"b", revision=revision, limit=25, sort_target=target)
        route_of(member, path).serve(link, 1, grpc_head(path), frame(request.SerializeToString()))
        await wait_for_response(link)
        counts.bounds = CountBounds(past_rows=1)
        if target == "KEY":
            assert counts.total(member.store, b"a24\0", b"b", revision) == KEY_COUNT - 25
        else:
            with pytest.raises(CountIncompleteError):
                counts.total(member.store, b"a24\0", b"b", revision)


async def test_a_json_range_takes_smaller_steps(tmp_path: Path) -> None:
    """Encoding JSON is slow, so a step has one of these values, which grows by a third in base64."""
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link, path = CountingLink(nursery), b"/v3/kv/range"
        head = RequestHead(b"POST", b"http", b"localhost", path, ())
        route_of(member, path).serve(link, 1, head, json_format.MessageToJson(ALL_KEYS).encode())
        await wait_for_response(link)
        assert VALUE_BYTES < max(link.sent.values()) < 2 * VALUE_BYTES
