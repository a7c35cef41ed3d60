"""The gRPC session against grpcio's server, which is an independent implementation."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from dualmode.client import status
from dualmode.client.core.endpoints import ServerEndpoint
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.urls import parse_address


def echo(request: bytes, context: Any) -> bytes:
    """Echo the token and the request, unless the request asks for an error or a delay."""
    if request.startswith(b"refuse "):
        context.abort(grpc.StatusCode.NOT_FOUND, request.removeprefix(b"refuse ").decode())
    if request == b"wait":
        time.sleep(1)
    return dict(context.invocation_metadata()).get("token", "").encode() + request


@pytest.fixture(scope="module")
def server() -> Iterator[ServerEndpoint]:
    grpc_server = grpc.server(ThreadPoolExecutor(2), options=[("grpc.max_receive_message_length", 2**24)])
    grpc_server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("test.Test", {"Echo": grpc.unary_unary_rpc_method_handler(echo)}),)
    )
    port = grpc_server.add_insecure_port("127.0.0.1:0")
    grpc_server.start()
    yield ServerEndpoint(parse_address(f"http://127.0.0.1:{port}"), None)
    grpc_server.stop(None).wait()


def call(server: ServerEndpoint, message: bytes, token: str = "", timeout: float = 20.0) -> bytes:
    metadata = (("token", token),) if token else ()
    return finish(BlockingLink().unary(server, "/test.Test/Echo", message, metadata, timeout, timeout, False))


@pytest.mark.parametrize("size", [0, 1, 16_384, 65_535, 65_536, 5_000_000])
def test_messages_of_all_sizes_are_echoed(server: ServerEndpoint, size: int) -> None:
    """The larger messages exhaust the server's window several times."""
    message = bytes(range(256)) * (size // 256) + bytes(size % 256)
    assert call(server, message) == message


def test_metadata_reaches_the_server(server: ServerEndpoint) -> None:
    assert call(server, b"!", token="t" * 300) == b"t" * 300 + b"!"  # the server echoes the token, then the request


def test_a_server_error_keeps_its_code_and_message(server: ServerEndpoint) -> None:
    """The test server responds to `refuse TEXT` with NOT_FOUND and the message TEXT."""
    with pytest.raises(CallError) as raised:
        call(server, "refuse größer als 100%".encode())
    assert (raised.value.code, raised.value.message) == (Code.NOT_FOUND, "größer als 100%")


def test_a_slow_call_exceeds_its_deadline(server: ServerEndpoint) -> None:
    with pytest.raises(CallError) as raised:
        call(server, b"wait", timeout=0.1)  # the server sleeps for 1 s
    assert raised.value.code == Code.DEADLINE_EXCEEDED


def test_a_lost_call_reports_whether_it_may_have_been_sent() -> None:
    """Only a request that provably was not sent may be retried."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = ServerEndpoint(parse_address(f"http://127.0.0.1:{listener.getsockname()[1]}"), None)

        def disconnect_after_request() -> None:
            connection, _ = listener.accept()
            with connection:
                connection.sendall(b"\0\0\0\4\0\0\0\0\0")  # the server's SETTINGS
                while b"Echo" not in connection.recv(65536):
                    pass

        thread = threading.Thread(target=disconnect_after_request)
        thread.start()
        with pytest.raises(CallError) as lost:
            call(server, b"x")
        thread.join()
    assert (lost.value.code, lost.value.may_have_left) == (Code.UNAVAILABLE, True)
    with pytest.raises(CallError) as raised:
        call(server, b"x")
    assert (raised.value.code, raised.value.may_have_left) == (Code.UNAVAILABLE, False)


def test_the_error_suggests_https_if_the_server_disconnects_without_responding() -> None:
    """A server that expects TLS behaves this way."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        future = pool.submit(call, ServerEndpoint(parse_address(address), None), b"")
        sock = listener.accept()[0]
        sock.recv(100_000)
        sock.close()
        with pytest.raises(CallError, match="it may require https://"):
            future.result(20)


@pytest.mark.parametrize(("elapsed_seconds", "code"), [(0, Code.CANCELLED), (60, Code.DEADLINE_EXCEEDED)])
def test_a_reset_at_the_deadline_is_a_timeout(
    elapsed_seconds: int, code: Code, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd resets a call when its deadline passes, and a busy client sees that before its own timer."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        server = ServerEndpoint(parse_address(f"http://127.0.0.1:{listener.getsockname()[1]}"), None)
        future = pool.submit(call, server, b"x", timeout=60)
        with listener.accept()[0] as connection:
            connection.sendall(b"\0\0\0\4\0\0\0\0\0")  # the server's SETTINGS
            while b"Echo" not in (received := connection.recv(65536)):
                assert received
            real_reset = status.from_reset

            def late_reset(*arguments: Any) -> CallError:
                monkeypatch.setattr("dualmode.client.core.link.monotonic", lambda: time.monotonic() + elapsed_seconds)
                return real_reset(*arguments)

            monkeypatch.setattr(status, "from_reset", late_reset)
            connection.sendall(b"\0\0\4\3\0\0\0\0\1\0\0\0\x08")  # RST_STREAM with CANCEL
            error = future.exception(60)
    assert (error.code, error.may_have_left) == (code, True)
