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
from dualmode.rpc.gateway.json_encode import encode
from dualmode.rpc.gateway.routes import json_routes
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.method_table import MethodTable
from tests.member.harness import running_member, submit
from tests.rpc.fake_link import FakeLink, grpc_head
from tests.rpc.test_step_scheduler import Turns

pytestmark = pytest.mark.slow

KEYS = 60
VALUE_BYTES = 100_000
#: The size of one step plus the record that fills it.
TURN_BYTES = 256 * 1024 + VALUE_BYTES + 100


class CountingLink(FakeLink):
    """A link that records how much was sent in each event-loop iteration."""

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__(nursery)
        self.turns = Turns()
        trio.lowlevel.add_instrument(self.turns)
        self.sent = Counter[int]()

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self.sent[self.turns.number] += len(data)
        super().send_data(stream_id, data, end)

    def respond(self, stream_id: int, *args: Any) -> None:
        self.sent[self.turns.number] += len(args[1])
        super().respond(stream_id, *args)


async def fill(member: MemberServer) -> None:
    for number in range(KEYS):
        await submit(member, pb.PutRequest(key=b"a%02d" % number, value=bytes([number]) * VALUE_BYTES))


async def until_ended(link: FakeLink) -> None:
    with trio.fail_after(20):
        while not link.answer().is_ended:
            await trio.lowlevel.checkpoint()


def route_of(member: MemberServer, path: bytes) -> Route:
    table = MethodTable(member.methods())
    return (grpc_routes(table) | json_routes(table))[path]


async def test_a_large_response_is_consistent_and_does_not_block_writes(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link = CountingLink(nursery)
        route = route_of(member, b"/etcdserverpb.KV/Range")
        request = pb.RangeRequest(key=b"a", range_end=b"b").SerializeToString()
        route.serve(link, 1, grpc_head(b"/etcdserverpb.KV/Range"), frame(request))
        written = 0
        while not link.answer().is_ended:
            await submit(member, pb.PutRequest(key=b"a%02d" % (KEYS - 1 - written % KEYS), value=b"later"))
            written += 1
        assert link.answer().grpc_status == (0, "")
        [message] = link.answer().messages
        answer = pb.RangeResponse.FromString(message)
        assert written, "others were not served in between"
        assert answer.count == len(answer.kvs) == KEYS
        assert max(kv.mod_revision for kv in answer.kvs) <= answer.header.revision
        assert {len(kv.value) for kv in answer.kvs} - {VALUE_BYTES, len(b"later")} == set()
        assert max(link.sent.values()) < TURN_BYTES


EVERYTHING = pb.RangeRequest(key=b"a", range_end=b"b")
SORTED = pb.RangeRequest(key=b"a", range_end=b"b", sort_target="MOD", sort_order="DESCEND")
#: For each path, a request and how often each value appears in its response.
LONG = {
    b"/etcdserverpb.KV/Range": (SORTED, 1),
    b"/etcdserverpb.KV/Txn": (
        pb.TxnRequest(
            compare=[pb.Compare(key=b"a", range_end=b"b", result="GREATER", target="VERSION", version=0)],
            success=[
                pb.RequestOp(request_range=EVERYTHING),
                pb.RequestOp(request_txn=pb.TxnRequest(success=[pb.RequestOp(request_range=SORTED)])),
            ],
        ),
        2,
    ),
    b"/etcdserverpb.KV/RangeStream": (EVERYTHING, 1),
}
#: A transaction of single-key reads takes its own fast path.
KEY_BY_KEY = pb.TxnRequest(
    success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a%02d" % number)) for number in range(KEYS)]
)


@pytest.mark.parametrize(
    ("path", "asked", "times"),
    [*((path, *asked) for path, asked in LONG.items()), (b"/etcdserverpb.KV/Txn", KEY_BY_KEY, 1)],
)
async def test_every_kind_of_large_response_is_sent_incrementally(
    tmp_path: Path, path: bytes, asked: Any, times: int
) -> None:
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link = CountingLink(nursery)
        route_of(member, path).serve(link, 1, grpc_head(path), frame(asked.SerializeToString()))
        await until_ended(link)
        assert link.answer().grpc_status == (0, "")
        answer = b"".join(link.answer().messages)
        assert {answer.count(bytes([number]) * VALUE_BYTES) for number in range(1, KEYS)} == {times}
        assert max(link.sent.values()) < TURN_BYTES


@pytest.mark.parametrize(("path", "name"), [("/v3/kv/range", "KV/Range"), ("/v3/kv/txn", "KV/Txn")])
async def test_a_large_json_response_is_sent_incrementally(tmp_path: Path, path: str, name: str) -> None:
    request, _ = LONG[b"/etcdserverpb." + name.encode()]
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        await fill(member)
        link = CountingLink(nursery)
        head = RequestHead(b"POST", b"http", b"localhost", path.encode(), ())
        route_of(member, path.encode()).serve(link, 1, head, json_format.MessageToJson(request).encode())
        await until_ended(link)
        whole = CountingLink(nursery)
        grpc_path = b"/etcdserverpb." + name.encode()
        route_of(member, grpc_path).serve(whole, 1, grpc_head(grpc_path), frame(request.SerializeToString()))
        await until_ended(whole)
        answer = (pb.RangeResponse if name == "KV/Range" else pb.TxnResponse).FromString(whole.answer().messages[0])
        assert link.answer().body.decode() == encode(answer)
        assert max(link.sent.values()) < 2 * TURN_BYTES
