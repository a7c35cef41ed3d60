"""Audit records are bounded, and name what each applied or refused request concerned."""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass
from typing import Any

import pytest
from google.protobuf.internal import api_implementation

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.edge.mux import NOT_FOUND
from dualmode.errors import Code, RpcError
from dualmode.http.interface import BODY_START_BYTES, STREAMED, WHOLE_OR_STREAMED, ErrorCode, Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity
from dualmode.rpc.access_guard import AccessGuard
from dualmode.rpc.audit.guard import AuditGuard
from dualmode.rpc.audit.transactions import APPLIED, REFUSED
from dualmode.rpc.gateway import json_encode
from dualmode.rpc.gateway.responses import OK_HEAD, refuse
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.status import error_only
from dualmode.rpc.http_access import AccessRules
from tests.rpc.fake_link import FakeLink, grpc_head, present

LIMIT_BYTES = 2 * 1024 * 1024
JSON_PATHS = {"KV/Txn": b"/v3/kv/txn", "KV/Put": b"/v3/kv/put", "Lease/LeaseGrant": b"/v3/lease/grant"}
APPLIED_TXN = pb.TxnResponse(header={"revision": 7}, succeeded=True)


@dataclass
class FixedResponseRoute:
    """A route that responds immediately with a message or an error, or not at all if `response` is None."""

    response: Any
    is_grpc: bool
    body_limit: int

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        if self.response is None:
            return
        if isinstance(self.response, RpcError) and self.is_grpc:
            link.respond(stream_id, error_only(self.response), b"")
        elif isinstance(self.response, RpcError):
            refuse(link, stream_id, self.response)
        elif self.is_grpc:
            link.respond(stream_id, OK_HEAD, frame(self.response.SerializeToString()), Fields((b"grpc-status", b"0")))
        else:
            link.respond(stream_id, OK_HEAD, json_encode.encode(self.response).encode())

    refuse_body = serve


class AuditedCall:
    """One audited call."""

    def __init__(
        self, transport: str, method: str, response: Any, body_limit: int = LIMIT_BYTES, name: str = ""
    ) -> None:
        self.is_grpc = transport == "grpc"
        self.records: list[Any] = []
        self.link = FakeLink(peer=PeerIdentity("192.0.2.1:1", True, name))
        json_head = RequestHead(b"POST", b"http", b"localhost", JSON_PATHS[method], ())
        self.head = grpc_head(f"/etcdserverpb.{method}".encode()) if self.is_grpc else json_head
        guard = AuditGuard(self.records.append, lambda call: name, LIMIT_BYTES)
        self.route = guard(self.head, self.link.peer, FixedResponseRoute(response, self.is_grpc, body_limit))

    def body(self, request: Any) -> bytes:
        return frame(request.SerializeToString()) if self.is_grpc else json_encode.encode(request).encode()

    def send(self, request: Any) -> Any:
        """Send a whole request, given as a message or as a body, and return its only record."""
        self.route.serve(self.link, 1, self.head, request if isinstance(request, bytes) else self.body(request))
        assert self.link.response().is_ended
        (record,) = self.records
        return record


@pytest.fixture(params=["grpc", "json"])
def transport(request: pytest.FixtureRequest) -> str:
    return request.param


def put(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"secret"))


def nested(*operations: pb.RequestOp, **fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_txn=pb.TxnRequest(success=operations, **fields))


def test_a_transaction_at_the_default_limit_of_128_operations_is_recorded_completely(transport: str) -> None:
    keys = [b"/registry/pods/%0200d" % number for number in range(128)]
    puts = list(map(put, keys))
    txn = pb.TxnRequest(compare=[{"key": key} for key in keys], success=puts, failure=puts)
    record = AuditedCall(transport, "KV/Txn", APPLIED_TXN).send(txn)
    assert [one["key"].encode() for one in record["operations"]] == keys * 3
    assert "truncated" not in record


@pytest.mark.parametrize("key", [b"", b"\0" * 2000], ids=["empty keys", "long keys"])
def test_a_refused_transaction_has_a_small_record_with_its_first_key(transport: str, key: bytes) -> None:
    """`send` returns the call's audit record. REFUSED is the size limit for the records of refused requests."""
    txn = pb.TxnRequest(compare=[{"key": b"first"}] + [{"key": key}] * (100 if key else 5000))
    record = AuditedCall(transport, "KV/Txn", RpcError(Code.RESOURCE_EXHAUSTED, "rate limit")).send(txn)
    assert len(json.dumps(record)) < REFUSED.size_bytes + 1024
    assert (record.get("operations", [record])[0]["key"], record["truncated"]) == ("first", True)


@pytest.mark.parametrize(
    ("padding", "response"),
    [
        ({"compare": [{"key": b"a"}] * 1100}, APPLIED_TXN),
        ({"compare": [{"key": b"a"}] * 1100}, errors.TIMEOUT()),
        ({"compare": [{"key": b"a"}] * 1100}, RpcError(Code.RESOURCE_EXHAUSTED, "the transaction was applied")),
        ({"failure": [put(b"decoy")] * 1100}, APPLIED_TXN),
    ],
    ids=["comparisons", "unknown outcome", "range limit", "other branch"],
)
def test_a_write_is_recorded_even_if_its_transaction_is_padded_with_other_operations(
    transport: str, padding: dict[str, Any], response: Any
) -> None:
    """An audit record lists a limited number of operations, so 1,100 harmless ones must not crowd out the write."""
    call, txn = AuditedCall(transport, "KV/Txn", None), pb.TxnRequest(success=[nested(put(b"hidden"))], **padding)
    audited: Any = call.route.serve(call.link, 1, call.head, call.body(txn))
    FixedResponseRoute(response, call.is_grpc, 0).serve(audited, 1, call.head, b"")
    (record,) = call.records
    assert record["operations"] == [{"op": "success.success.put", "key": "hidden"}]
    assert record["truncated"]


@pytest.mark.parametrize(("end", "covered_to"), [(b"", "z\0"), (b"zz", "zz"), (b"\0", "\0")])
def test_writes_that_do_not_fit_in_a_record_are_summarized_as_a_count_and_a_key_range(
    transport: str, end: bytes, covered_to: str
) -> None:
    """A record lists `APPLIED.operations` operations.

    The 10 writes beyond them become one range that covers them all.
    """
    writes = [put(b"k%04d" % number) for number in range(APPLIED.operations + 9)]
    writes.append(pb.RequestOp(request_delete_range={"key": b"z", "range_end": end}))
    record = AuditedCall(transport, "KV/Txn", APPLIED_TXN).send(pb.TxnRequest(success=writes))
    assert len(record["operations"]) == APPLIED.operations
    assert record["other_writes"] == {"count": 10, "key": f"k{APPLIED.operations}", "range_end": covered_to}


def test_long_keys_and_names_cannot_enlarge_a_record(transport: str) -> None:
    """APPLIED is the size limit for the audit record of a successful request. `name` is the user's name."""
    txn = pb.TxnRequest(success=[put(b"\1" * 2000)] * 100)
    record = AuditedCall(transport, "KV/Txn", APPLIED_TXN, name="n" * 100_000).send(txn)
    assert len(json.dumps(record)) < APPLIED.size_bytes + 32 * 1024
    assert len(record["operations"]) + record["other_writes"]["count"] == 100


def test_the_key_of_a_write_that_protobuf_cannot_parse_is_still_recorded() -> None:
    """Members accept a length that is padded to six bytes, as etcd does, but protobuf's C extension does not."""
    padded = b"\x12\x11\x12\x0f\x0a\x86\x80\x80\x80\x80\x00hidden\x12\x00"
    body = frame(padded + pb.TxnRequest(success=[put(b"second")]).SerializeToString())
    record = AuditedCall("grpc", "KV/Txn", APPLIED_TXN).send(body)
    assert [one["key"] for one in record["operations"]] == ["hidden", "second"]
    assert record.get("unreadable", False) is (api_implementation.Type() != "python")


def test_the_key_of_a_forwarded_write_above_the_size_limit_is_recorded(transport: str) -> None:
    """WHOLE_OR_STREAMED marks a route that forwards bodies of any size.

    The audit log reads only the start of this one.
    """
    call = AuditedCall(transport, "KV/Put", pb.PutResponse(), WHOLE_OR_STREAMED)
    record = call.send(pb.PutRequest(key=b"large", value=bytes(call.route.limit_bytes)))
    assert (record["key"], record["unreadable"], record["result"]) == ("large", True, "OK")


def test_a_key_field_nested_in_a_malformed_json_value_is_not_recorded() -> None:
    """A "key" inside the value is user data, and must not leak into the audit record."""
    body = b'{"value": {"key": "%b"}}' % base64.b64encode(b"secret")
    assert "key" not in AuditedCall("json", "KV/Put", errors.EMPTY_KEY()).send(body)


def test_a_route_that_ignores_the_body_is_recorded_with_the_key(transport: str) -> None:
    """The wrapped route accepts no body, so the audit wrapper raises the limit in order to read the key."""
    call = AuditedCall(transport, "KV/Put", errors.PERMISSION_DENIED(), body_limit=0)
    assert call.route.body_limit >= LIMIT_BYTES
    assert call.send(pb.PutRequest(key=b"k"))["key"] == "k"


@pytest.mark.parametrize("ending", ["end", "reset", "more"])
@pytest.mark.parametrize("body_limit", [STREAMED, WHOLE_OR_STREAMED])
def test_a_refusal_before_the_body_is_recorded_with_the_key(transport: str, body_limit: int, ending: str) -> None:
    """The route refuses on the headers alone. The body then ends, is reset, or has more to come (`ending`)."""
    call = AuditedCall(transport, "KV/Put", errors.PERMISSION_DENIED(), body_limit)
    sink = present(call.route.serve(call.link, 1, call.head, b""))
    body = call.body(pb.PutRequest(key=b"k", value=bytes(100_000 if ending == "more" else 1)))[:50_000]
    sink.on_data(body, len(body))
    if ending == "end":
        sink.on_end(())
    elif ending == "reset":
        sink.on_reset(ErrorCode.CANCEL)
    assert [(record["key"], record["result"]) for record in call.records] == [("k", "PERMISSION_DENIED")]
    assert (call.link.response().is_ended, call.link.acknowledged_bytes) == (ending != "reset", len(body))


def test_a_lease_is_recorded_with_the_id_that_the_member_chose(transport: str) -> None:
    """The request has no ID, so the audit record takes it from the response: 171, in hexadecimal."""
    call = AuditedCall(transport, "Lease/LeaseGrant", pb.LeaseGrantResponse(header={"revision": 1}, ID=171, TTL=5))
    assert call.send(pb.LeaseGrantRequest(TTL=5))["id"] == "ab"


def test_an_oversized_request_is_recorded_with_its_key(transport: str) -> None:
    """`refuse_body` handles a body above the limit, and gets only its first bytes."""
    call = AuditedCall(transport, "KV/Put", errors.REQUEST_TOO_LARGE())
    start = call.body(pb.PutRequest(key=b"k" * 1000, value=bytes(100_000)))[:BODY_START_BYTES]
    call.route.refuse_body(call.link, 1, call.head, start)
    assert [record["key"] for record in call.records] == ["k" * 1000]


@pytest.mark.parametrize(
    ("hosts", "fields", "result"), [(["other"], (), "HTTP 421"), ([], ((b"origin", b"http://page"),), "HTTP 403")]
)
def test_a_refusal_by_host_or_origin_is_recorded(hosts: list[str], fields: Any, result: str) -> None:
    """`hosts` is --host-whitelist. Requests that the access checks refuse still get an audit record with their key."""
    records: list[Any] = []
    guard = AccessGuard(AccessRules(hosts, []), audit=AuditGuard(records.append, lambda call: "", LIMIT_BYTES))
    link, head = FakeLink(), RequestHead(b"POST", b"http", b"example.org", b"/v3/kv/put", fields)
    guard(head, link.peer, NOT_FOUND).serve(link, 1, head, b'{"key": "aw=="}')
    assert [(record["key"], record["result"]) for record in records] == [("k", result)]


def test_a_watch_with_too_many_values_is_recorded_without_being_decoded() -> None:
    """For a JSON request with 100,000 filters, only the key is extracted. The next request is recorded in full."""
    records: list[Any] = []
    link, head = FakeLink(), RequestHead(b"POST", b"http", b"localhost", b"/v3/watch", ())
    route = AuditGuard(records.append, lambda call: "", LIMIT_BYTES)(
        head, link.peer, FixedResponseRoute(None, False, STREAMED)
    )
    sink = present(route.serve(link, 1, head, b""))
    sink.on_data(b'{"create_request": {"key": "YQ==", "filters": [%b0]}}' % (b"0," * 100_000), 0)
    sink.on_data(b'{"create_request": {"key": "Yg=="}}', 0)
    sink.on_reset(ErrorCode.CANCEL)
    assert [(record["key"], "truncated" in record) for record in records] == [("a", True), ("b", False)]


MARKED = ((b"dualmode-proxy", b"1"),)
TOKEN = ((b"token", b"expired"),)


def served(method: str, headers: Any, response: Any, request: bytes = b"", user: str = "") -> list[Any]:
    """Return the records of one gRPC call."""
    records: list[Any] = []
    link, head = FakeLink(), grpc_head(f"/etcdserverpb.{method}".encode(), *headers)
    guard = AuditGuard(records.append, lambda call: user, LIMIT_BYTES)
    guard(head, link.peer, FixedResponseRoute(response, True, LIMIT_BYTES)).serve(link, 1, head, frame(request))
    return records


def test_the_anonymous_checks_of_a_proxy_are_not_recorded() -> None:
    refusal = RpcError(Code.INVALID_ARGUMENT, "user name is empty")
    watch = pb.WatchRequest(create_request={"key": b"\0"}).SerializeToString()
    assert not served("Maintenance/Status", MARKED, pb.StatusResponse())
    assert not served("Maintenance/Status", MARKED, refusal)
    assert not served("Cluster/MemberList", MARKED, refusal)
    assert not served("Watch/Watch", (), refusal, watch)


def test_calls_that_only_resemble_the_checks_of_a_proxy_are_recorded() -> None:
    refusal = RpcError(Code.INVALID_ARGUMENT, "user name is empty")
    assert served("Maintenance/Status", (), refusal)
    assert served("Maintenance/Status", MARKED + TOKEN, refusal)
    assert served("Maintenance/Status", MARKED, refusal, user="alice")
    assert served("Cluster/MemberList", MARKED, pb.MemberListResponse())
    assert served("KV/Put", MARKED, refusal, pb.PutRequest(key=b"\0").SerializeToString())
    for create, response in (
        ({"key": b"\0"}, pb.WatchResponse(created=True)),
        ({"key": b"\0", "range_end": b"\0"}, refusal),
        ({"key": b"a"}, refusal),
    ):
        assert served("Watch/Watch", MARKED, response, pb.WatchRequest(create_request=create).SerializeToString())
