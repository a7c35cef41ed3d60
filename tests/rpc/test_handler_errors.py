"""Shared error objects must not keep the requests that raised them alive."""

from __future__ import annotations

import weakref
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.http.interface import ErrorCode, RequestHead
from dualmode.rpc.calls import Kind, Method, ServerStream, UnaryCall
from dualmode.rpc.gateway.routes import json_routes
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.handler_errors import status_of
from dualmode.rpc.method_table import MethodTable
from tests.rpc.calling import call_unary
from tests.rpc.fake_link import FakeLink


class FrameLocal:
    """An object that a stack frame keeps alive."""


held: list[weakref.ref[FrameLocal]] = []


def refuse(call: UnaryCall, message: bytes) -> None:
    local = FrameLocal()
    held.append(weakref.ref(local))
    raise errors.EMPTY_KEY


async def refuse_stream(stream: ServerStream) -> None:
    local = FrameLocal()
    held.append(weakref.ref(local))
    await stream.receive()
    raise errors.EMPTY_KEY


PUT = Method("etcdserverpb.KV", "Put", Kind.UNARY, pb.PutRequest, pb.PutResponse, refuse)
WATCH = Method("etcdserverpb.Watch", "Watch", Kind.BIDI, pb.WatchRequest, pb.WatchResponse, refuse_stream)
GRPC = ((b"content-type", b"application/grpc"), (b"te", b"trailers"))


@pytest.fixture(autouse=True)
def nothing_held() -> None:
    held.clear()


def assert_released() -> None:
    assert held
    assert not any(one() for one in held)


def test_a_failed_unary_call_does_not_keep_its_frames_alive() -> None:
    """The handler raises a shared error object, whose traceback could retain its locals. Weak references check that."""
    for routes, body in ((grpc_routes, frame(b"")), (json_routes, b"{}")):
        for path, route in routes(MethodTable([PUT])).items():
            head = RequestHead(b"POST", b"http", b"h", path, GRPC if routes is grpc_routes else (), b"2")
            link = FakeLink()
            route.serve(link, 1, head, body)
            assert link.response().is_ended
    assert_released()


@pytest.mark.parametrize("is_reset", [False, True])
async def test_a_failed_or_reset_stream_does_not_keep_its_frames_alive(nursery: trio.Nursery, is_reset: bool) -> None:
    """The handler raises a shared error object, whose traceback could retain its locals. Weak references check that."""
    (path, route), *_ = grpc_routes(MethodTable([WATCH])).items()
    link = FakeLink(nursery)
    sink: Any = route.serve(link, 1, RequestHead(b"POST", b"http", b"h", path, GRPC, b"2"), b"")
    await trio.testing.wait_all_tasks_blocked()
    if is_reset:
        sink.on_reset(ErrorCode.CANCEL)
    else:
        sink.on_data(frame(b""), 5)
    await trio.testing.wait_all_tasks_blocked()
    del sink, link
    assert_released()


async def test_a_failed_in_process_call_does_not_keep_its_frames_alive() -> None:
    """The handler raises a shared error object, whose traceback could retain its locals. Weak references check that."""
    with pytest.raises(RpcError) as caught:
        await call_unary(wrapped, b"")
    status_of(caught.value, "x")
    del caught
    assert_released()


def wrapped(call: UnaryCall, message: bytes) -> None:
    try:
        refuse(call, message)
    except RpcError as error:
        call.fail(error)
