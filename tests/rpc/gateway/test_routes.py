"""JSON gateway calls through their routes, over an in-memory link."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors, limits
from dualmode.api import etcdserverpb as pb
from dualmode.api.descriptors import POOL
from dualmode.api.methods import ROWS
from dualmode.errors import HTTP_STATUS, Code, RpcError
from dualmode.http.interface import STREAMED, RequestHead
from dualmode.rpc.calls import Kind, Method, ServerStream, UnaryCall, UnaryHandler
from dualmode.rpc.gateway.request import json_metadata
from dualmode.rpc.gateway.responses import refusal_of_size
from dualmode.rpc.gateway.routes import JsonNotFoundRoute, json_routes
from dualmode.rpc.method_table import MethodTable, Shared
from tests.rpc.fake_link import FakeLink, present

settle = trio.testing.wait_all_tasks_blocked


def json_head(path: bytes = b"/v3/kv/put", *fields: tuple[bytes, bytes], method: bytes = b"POST") -> RequestHead:
    return RequestHead(method, b"http", b"localhost", path, fields, b"1.1")


def put_table(handler: UnaryHandler, shared: Shared | None = None) -> MethodTable:
    return MethodTable([Method("etcdserverpb.KV", "Put", Kind.UNARY, pb.PutRequest, pb.PutResponse, handler)], shared)


def call(handler: UnaryHandler, body: bytes, *fields: tuple[bytes, bytes], shared: Shared | None = None) -> FakeLink:
    link = FakeLink()
    json_routes(put_table(handler, shared))[b"/v3/kv/put"].serve(link, 1, json_head(b"/v3/kv/put", *fields), body)
    return link


def echo_key_and_lease(call: UnaryCall, message: bytes) -> None:
    """Respond with data from the decoded request."""
    request = pb.PutRequest.FromString(message)
    call.reply(pb.PutResponse(header={"revision": request.lease}, prev_kv={"key": request.key}).SerializeToString())


def test_a_put_is_converted_from_and_to_json() -> None:
    """The handler echoes the request's key as `prev_kv` and its lease as the revision."""
    response = call(echo_key_and_lease, b'{"key":"YQ==","lease":"5"}').response()
    assert response.body == b'{"header":{"revision":"5"},"prev_kv":{"key":"YQ=="}}'
    assert response.field(b":status") == b"200"
    assert response.field(b"content-type") == b"application/json"
    assert response.field(b"grpc-metadata-content-type") == b"application/grpc"
    assert response.trailers is None


def test_an_already_expired_timeout_fails_the_call_immediately() -> None:
    response = call(echo_key_and_lease, b'{"key":"YQ=="}', (b"grpc-timeout", b"1n")).response()
    assert response.field(b":status") == b"504"
    assert json.loads(response.body)["message"] == "context deadline exceeded"


def test_an_empty_body_is_an_empty_message() -> None:
    assert call(echo_key_and_lease, b"").response().body == b'{"header":{},"prev_kv":{}}'


def test_every_method_but_range_stream_has_json_paths_under_v3_v3beta_and_v3alpha() -> None:
    def nothing(*_: Any) -> None:
        pass

    methods = [
        Method(service.full_name, method.name, Kind.UNARY, None, None, nothing)
        for file in (
            "etcdserverpb/rpc.proto",
            "v3electionpb/v3election.proto",
            "v3lockpb/v3lock.proto",
            "dualmodepb/limits.proto",
        )
        for service in POOL.FindFileByName(file).services_by_name.values()
        for method in service.methods
    ]
    known = {f"{method.service}/{method.name}" for method in methods}
    assert {row.name for row in ROWS if row.json_paths} == known - {"etcdserverpb.KV/RangeStream"}
    routes = json_routes(MethodTable(methods))
    assert len(routes) == 3 * (49 + 3)  # 3 prefixes for each path
    assert {b"/v3/watch", b"/v3alpha/kv/lease/leases", b"/v3beta/maintenance/transfer-leadership"} < set(routes)
    assert routes[b"/v3/lease/revoke"] is routes[b"/v3beta/kv/lease/revoke"]


def test_a_method_may_name_its_own_paths() -> None:
    method = Method("a.B", "C", Kind.UNARY, pb.PutRequest, pb.PutResponse, echo_key_and_lease, ("/v3/own",))
    assert set(json_routes(MethodTable([method]))) == {b"/v3/own", b"/v3beta/own", b"/v3alpha/own"}


@pytest.mark.parametrize("code", [code for code in Code if code is not Code.OK])
def test_errors_have_the_json_fields_of_both_etcd_3_5_and_3_6(code: Code) -> None:
    """The body has both the `error` and the `message` field, so that clients of either release can read it."""

    def handler(call: UnaryCall, message: bytes) -> None:
        raise RpcError(code, 'say "why"')

    response = call(handler, b"{}").response()
    assert json.loads(response.body) == {
        "error": 'say "why"',
        "message": 'say "why"',
        "code": int(code),
        "details": [],
    }
    assert response.field(b":status") == str(HTTP_STATUS[code]).encode()
    assert response.field(b"www-authenticate") == (b'say "why"' if code is Code.UNAUTHENTICATED else None)


def test_bad_json_reaches_no_handler() -> None:
    response = call(lambda call, message: pytest.fail("called"), b'{"key":1').response()
    assert response.field(b":status") == b"400"
    assert json.loads(response.body)["code"] == Code.INVALID_ARGUMENT


@pytest.mark.slow
def test_a_handler_exception_is_an_internal_error() -> None:
    def handler(call: UnaryCall, message: bytes) -> None:
        raise ZeroDivisionError

    assert json.loads(call(handler, b"{}").response().body)["message"] == "internal error"


def test_a_malformed_response_is_an_internal_error() -> None:
    response = call(lambda call, message: call.reply(b"\xff"), b"{}").response()
    assert response.field(b":status") == b"500"


def test_replies_and_failures_after_the_first_reply_are_ignored() -> None:
    def handler(call: UnaryCall, message: bytes) -> None:
        call.reply(b"")
        call.reply(b"")
        call.fail(errors.STOPPED())

    assert call(handler, b"{}").response().body == b"{}"


def test_only_post_is_allowed() -> None:
    link = FakeLink()
    for route in json_routes(put_table(echo_key_and_lease)).values():
        link = FakeLink()
        assert route.serve(link, 1, json_head(method=b"GET"), b"") is None
        assert link.response().field(b":status") == b"501"
        assert json.loads(link.response().body)["message"] == "Method Not Allowed"


def test_a_request_above_the_receive_limit_is_refused_with_429() -> None:
    """The 6-byte limit applies to the converted protobuf message. The JSON body may be twice as large."""
    shared = Shared(receive_limit_bytes=6)
    fits = b'{"value":"YWFhYQ=="}'
    assert call(echo_key_and_lease, fits, shared=shared).response().field(b":status") == b"200"
    response = call(echo_key_and_lease, b'{"value":"YWFhYWE="}', shared=shared).response()
    assert response.field(b":status") == b"429"
    assert json.loads(response.body)["message"] == "grpc: received message larger than max (7 vs. 6)"
    route = json_routes(put_table(echo_key_and_lease, shared))[b"/v3/kv/put"]
    assert route.body_limit == 12
    link = FakeLink()
    route.refuse_body(link, 1, json_head(b"/v3/kv/put", (b"content-length", b"99")), b"{")
    assert json.loads(link.response().body)["message"] == "grpc: received message larger than max (99 vs. 12)"


@pytest.mark.parametrize(("announced", "size"), [(b"99", 99), (b"7", 13), (b"x", 13), (None, 13)])
def test_the_error_for_an_oversized_body_states_its_size(announced: bytes | None, size: int) -> None:
    """Without a Content-Length above the limit of 12 bytes, the size is reported as the limit plus one."""
    fields = () if announced is None else ((b"content-length", announced),)
    error = refusal_of_size(json_head(b"/v3/kv/put", *fields), 12)
    assert error.message == f"grpc: received message larger than max ({size} vs. 12)"


def test_headers_become_metadata() -> None:
    """Only Authorization, Grpc-Timeout and Grpc-Metadata-* headers become gRPC metadata. The result is cached."""
    head = json_head(
        b"/v3/kv/put",
        (b"authorization", b"tok.1"),
        (b"grpc-timeout", b"2S"),
        (b"grpc-metadata-hasleader", b"true"),
        (b"grpc-encoding", b"gzip"),
        (b"user-agent", b"curl"),
    )
    metadata = json_metadata(head)
    assert metadata.is_gateway
    assert metadata.has_leader
    assert metadata.token == "tok.1"
    assert metadata.timeout_seconds == 2
    assert metadata.encoding is None
    assert metadata.get("user-agent") is None
    assert json_metadata(head) is metadata


@pytest.mark.parametrize(
    ("timeout", "seconds", "refusal"),
    [
        (b"2S", 2.0, None),
        (b"0S", None, None),
        (b"000m", None, None),
        (b"", None, None),
        (b"0", None, "invalid grpc-timeout: 0"),
        (b"foo", None, "invalid grpc-timeout: foo"),
    ],
)
def test_the_timeout_is_parsed_as_by_etcds_gateway(timeout, seconds, refusal) -> None:
    """A zero or empty timeout means none, and a malformed one is INVALID_ARGUMENT."""
    metadata = json_metadata(RequestHead(b"POST", b"http", b"h", b"/v3/kv/range", ((b"grpc-timeout", timeout),)))
    assert metadata.timeout_seconds == seconds
    error = metadata.refusal
    assert (error and (error.code, error.message)) == (refusal and (Code.INVALID_ARGUMENT, refusal))


def test_invalid_metadata_or_an_error_from_the_before_call_check_refuses_a_call() -> None:
    """`before_call` is a server-wide hook that runs before every handler, and refuses a call by raising."""

    def refuse(metadata: object, method: Method) -> None:
        raise errors.NO_LEADER

    handler = echo_key_and_lease
    assert call(handler, b"{}", (b"grpc-timeout", b"x")).response().field(b":status") == b"400"
    assert call(handler, b"{}", shared=Shared(before_call=refuse)).response().field(b":status") == b"503"


def test_a_call_whose_handler_never_replies_times_out_with_504() -> None:
    """Timeouts are checked by `tick(now)`, and run from the first tick after the call arrives."""
    shared = Shared()
    link = call(lambda call, message: None, b"{}", (b"grpc-timeout", b"1S"), shared=shared)
    shared.deadlines.tick(100.0)
    shared.deadlines.tick(101.0 + limits.TICK_SECONDS)
    assert link.response().field(b":status") == b"504"


def test_an_unknown_path_is_not_found() -> None:
    link = FakeLink()
    JsonNotFoundRoute().serve(link, 1, json_head(b"/v3/nothing"), b"")
    JsonNotFoundRoute().refuse_body(link, 3, json_head(b"/v3/nothing"), b"")
    for stream_id in (1, 3):
        assert link.response(stream_id).field(b":status") == b"404"
        assert json.loads(link.response(stream_id).body)["code"] == 5  # NOT_FOUND


# --- Streams -------------------------------------------------------------------------------------------------


async def echo(stream: ServerStream) -> None:
    """Respond to each create request with its start revision as the watch ID."""
    while (message := await stream.receive()) is not None:
        watch_id = pb.WatchRequest.FromString(message).create_request.start_revision
        stream.send_now(pb.WatchResponse(watch_id=watch_id).SerializeToString())


def stream_route(handler: Any, kind: Kind = Kind.BIDI, shared: Shared | None = None) -> Any:
    method = Method("etcdserverpb.Watch", "Watch", kind, pb.WatchRequest, pb.WatchResponse, handler)
    return json_routes(MethodTable([method], shared))[b"/v3/watch"]


async def test_a_stream_exchanges_json_objects_in_both_directions(nursery: trio.Nursery) -> None:
    """`echo` responds to each create request with its start revision as the watch ID."""
    link = FakeLink(nursery)
    route = stream_route(echo)
    assert route.body_limit == STREAMED
    sink = present(route.serve(link, 1, json_head(b"/v3/watch"), b""))
    for number in (1, 2):
        for byte in b'{"create_request":{"start_revision":%d}}\n' % number:
            sink.on_data(bytes([byte]), 1)
            await settle()
    assert link.response().body == b'{"result":{"watch_id":"1"}}\n{"result":{"watch_id":"2"}}\n'
    assert link.response().field(b":status") == b"200"
    sink.on_end(())
    await settle()
    assert link.response().is_ended
    assert link.response().trailers is None


async def test_a_stream_without_messages_has_an_empty_body(nursery: trio.Nursery) -> None:
    link = FakeLink(nursery)
    present(stream_route(echo).serve(link, 1, json_head(b"/v3/watch"), b"")).on_end(())
    await settle()
    assert (link.response().field(b":status"), link.response().body) == (b"200", b"")


async def test_an_error_after_messages_is_the_last_line(nursery: trio.Nursery) -> None:
    """The stray "x" after the first request is invalid JSON.

    Status 200 is already sent, so the error goes in the body.
    """
    link = FakeLink(nursery)
    sink = present(stream_route(echo).serve(link, 1, json_head(b"/v3/watch"), b""))
    sink.on_data(b'{"create_request":{}} x', 23)
    await settle()
    first, last, rest = link.response().body.split(b"\n")
    assert (first, rest) == (b'{"result":{}}', b"")
    assert json.loads(last) == {
        "error": {
            "grpc_code": 3,
            "http_code": 400,
            "message": "json: an object is expected",
            "http_status": "Bad Request",
            "code": 3,
            "details": [],
        }
    }


@pytest.mark.parametrize(
    ("error", "status", "phrase"),
    [
        (errors.COMPACTED(), b"400", "Bad Request"),
        (errors.REQUEST_CANCELED(), b"499", ""),
        (errors.CORRUPT(), b"500", "Internal Server Error"),
    ],
)
async def test_an_error_before_the_first_message_sets_the_http_status(
    nursery: trio.Nursery, error: RpcError, status: bytes, phrase: str
) -> None:
    async def handler(stream: ServerStream) -> None:
        raise error

    link = FakeLink(nursery)
    stream_route(handler).serve(link, 1, json_head(b"/v3/watch"), b"")
    await settle()
    assert link.response().field(b":status") == status
    body = json.loads(link.response().body)
    assert body["error"]["http_status"] == phrase
    assert body["error"]["message"] == body["message"] == error.message
    assert body["error"]["code"] == body["code"] == error.code


async def test_a_malformed_response_ends_only_its_stream(nursery: trio.Nursery) -> None:
    """0xff is not a valid protobuf message. It becomes an error line, and the message after it is dropped."""

    async def handler(stream: ServerStream) -> None:
        stream.send_now(b"")
        stream.send_now(b"\xff")
        stream.send_now(b"")

    link = FakeLink(nursery)
    stream_route(handler).serve(link, 1, json_head(b"/v3/watch"), b"")
    await settle()
    assert [next(iter(json.loads(line))) for line in link.response().body.splitlines()] == ["result", "error"]


@pytest.mark.parametrize("body", [b"", b"{}", b'{"create_request":{}}'])
async def test_a_server_streaming_call_takes_one_request_message(nursery: trio.Nursery, body: bytes) -> None:
    """An empty body counts as a request. A body above twice the message limit gets 429, and a PUT gets 501."""
    link = FakeLink(nursery)
    route = stream_route(echo, Kind.SERVER_STREAM, Shared(receive_limit_bytes=11))
    assert route.body_limit == 22
    present(route.serve(link, 1, json_head(b"/v3/watch"), body))
    await settle()
    assert link.response().body == b'{"result":{}}\n'
    route.refuse_body(link, 3, json_head(b"/v3/watch"), b"")
    assert link.response(3).field(b":status") == b"429"
    route.serve(link, 5, json_head(b"/v3/watch", method=b"PUT"), b"")
    assert link.response(5).field(b":status") == b"501"


async def test_a_message_above_the_grpc_size_limit_is_refused(nursery: trio.Nursery) -> None:
    link = FakeLink(nursery)
    sink = present(stream_route(echo, shared=Shared(receive_limit_bytes=20)).serve(link, 1, json_head(), b""))
    sink.on_data(b'{"create_request":{"key":"' + b"YWFh" * 8, 60)
    await settle()
    assert link.response().field(b":status") == b"429"
