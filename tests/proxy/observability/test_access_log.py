"""The access log: its fields, what it omits, and one line per call however the call ends."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc as grpcio
import httpx
import pytest
from structlog.testing import capture_logs

from dualmode.http.interface import STREAMED, Fields, RequestHead
from dualmode.http.routing import Route
from dualmode.proxy.observability.access_log import write_line
from dualmode.proxy.observability.observed_calls import CLIENT_LEFT, INTERNAL_ERROR, RESET, CallObservers
from tests.harness.grpc_client import Client
from tests.harness.servers import Server, start_proxy
from tests.harness.waiting import eventually
from tests.proxy.observability.fakes import PEER, Clock, FakeRoute, grpc, http
from tests.rpc.fake_link import FakeLink

HEAD = Fields((b":status", b"200"), (b"content-type", b"application/grpc"))


class ForwardedSink:
    """The sink of a forwarded call."""

    endpoint = "http://10.0.0.2:2379"

    def __init__(self) -> None:
        self.events: list[str] = []

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        self.events.append("data")

    def on_end(self, trailers: Any) -> None:
        self.events.append("end")

    def on_reset(self, error_code: int) -> None:
        self.events.append("reset")

    def on_drained(self) -> None:
        self.events.append("drained")


@pytest.fixture
def lines() -> Iterator[list[Any]]:
    with capture_logs() as captured:
        yield captured


def logged_route(inner: FakeRoute, head: RequestHead) -> Route:
    return CallObservers(Clock(), (write_line,))(head, PEER, inner)


def test_a_forwarded_call_is_logged(lines: list[Any]) -> None:
    """One line is written when the call ends, without its token, bodies or error message (all "SECRET").

    `logged` receives the client's events and `inner.link` sends the response. The fake clock advances by 250 ms.
    """
    sink = ForwardedSink()
    inner = FakeRoute(sink)
    route, link = logged_route(inner, grpc()), FakeLink(peer=PEER)
    assert route.body_limit == STREAMED
    logged = route.serve(link, 1, grpc(), b"")
    assert logged is not None
    logged.on_data(b"SECRET", 6)
    logged.on_end(())
    inner.link.start_response(1, HEAD)
    inner.link.send_data(1, b"SECRET 2")
    inner.link.acknowledge(1, 6)
    logged.on_drained()
    assert lines == []
    inner.link.end_stream(1, Fields((b"grpc-status", b"5"), (b"grpc-message", b"SECRET")))
    logged.on_reset(8)
    assert sink.events == ["data", "end", "drained", "reset"]
    sent = link.response()
    assert (sent.head, sent.body, sent.grpc_status, link.acknowledged_bytes) == (HEAD, b"SECRET 2", (5, "SECRET"), 6)
    assert lines == [
        {
            "event": "call",
            "log_level": "info",
            "client": "10.0.0.1:5000",
            "protocol": "HTTP/2",
            "tls": True,
            "method": "POST",
            "path": "/etcdserverpb.KV/Put",
            "code": "NOT_FOUND",
            "duration_ms": 250.0,
            "received_bytes": 6,
            "sent_bytes": 8,
            "endpoint": "http://10.0.0.2:2379",
        }
    ]


def test_a_request_answered_immediately_is_logged(lines: list[Any]) -> None:
    inner = FakeRoute()
    inner.handler = lambda link: link.respond(1, Fields((b":status", b"503")), b"no")
    assert (
        logged_route(inner, http(b"/health?SECRET=1")).serve(FakeLink(), 1, http(b"/health?SECRET=1"), b"abc") is None
    )
    (line,) = lines
    assert (line["path"], line["status"], line["protocol"]) == ("/health", 503, "HTTP/1.1")
    assert (line["received_bytes"], line["sent_bytes"], line["endpoint"]) == (3, 2, "")
    assert "SECRET" not in str(line)


@pytest.mark.parametrize(
    ("trailers", "code"), [((b"grpc-status", b"0"), "OK"), ((b"grpc-status", b"77"), "77"), ((b"x", b""), "")]
)
def test_the_status_code_is_logged(lines: list[Any], trailers: tuple[bytes, bytes], code: str) -> None:
    inner = FakeRoute()
    inner.handler = lambda link: link.respond(1, HEAD, b"", Fields(trailers))
    logged_route(inner, grpc()).serve(FakeLink(), 1, grpc(), b"")
    assert lines[0]["code"] == code


def test_a_disconnect_during_a_waiting_call_is_logged(lines: list[Any]) -> None:
    """The client resets its stream before the response. A response after that adds no second line."""
    inner = FakeRoute()
    sink = logged_route(inner, grpc()).serve(FakeLink(), 1, grpc(), b"abc")
    assert sink is not None
    sink.on_drained()
    sink.on_reset(8)
    inner.link.respond(1, HEAD, b"")
    assert [(line["code"], line["fault"]) for line in lines] == [("", CLIENT_LEFT)]


def test_a_stream_reset_is_logged(lines: list[Any]) -> None:
    inner = FakeRoute(ForwardedSink())
    logged_route(inner, grpc()).serve(FakeLink(), 1, grpc(), b"")
    inner.link.reset_stream(1, 8)
    assert lines[0]["fault"] == RESET


def test_a_response_that_ends_with_its_last_chunk_is_logged(lines: list[Any]) -> None:
    inner = FakeRoute(ForwardedSink())
    sink = logged_route(inner, http(b"/")).serve(FakeLink(), 1, http(b"/"), b"")
    inner.link.start_response(1, Fields((b":status", b"200")))
    inner.link.send_data(1, b"abc", True)
    assert sink is not None
    assert (lines[0]["status"], lines[0]["sent_bytes"]) == (200, 3)


def test_an_internal_error_is_logged(lines: list[Any]) -> None:
    inner = FakeRoute()

    def fail(link: Any) -> None:
        raise ZeroDivisionError

    inner.handler = fail
    with pytest.raises(ZeroDivisionError):
        logged_route(inner, grpc()).serve(FakeLink(), 1, grpc(), b"")
    assert lines[0]["fault"] == INTERNAL_ERROR


def test_an_oversized_body_is_logged(lines: list[Any]) -> None:
    logged_route(FakeRoute(), http(b"/")).refuse_body(FakeLink(), 1, http(b"/"), b"start")
    assert (lines[0]["status"], lines[0]["received_bytes"]) == (413, 5)


def test_a_logged_path_is_escaped_and_truncated(lines: list[Any]) -> None:
    inner = FakeRoute()
    inner.handler = lambda link: link.respond(1, HEAD, b"")
    head = http(b"/\x1b[31m\xff\n" + b"a" * 10_000)
    logged_route(inner, head).serve(FakeLink(), 1, head, b"")
    path = lines[0]["path"]
    assert path.startswith("/\\x1b[31m\\xff\\naaa")
    assert path.isprintable()
    assert len(path) < 300


@pytest.mark.slow
@pytest.mark.interop
def test_a_running_proxy_logs_calls_without_secrets(tmp_path: Path, etcd: Server) -> None:
    log = tmp_path / "log"
    flags = ("--access-log", f"--log-outputs={log}", "--proxy=readonly")

    def lines_of(path: str) -> list[Any]:
        found = map(json.loads, log.read_text().splitlines())
        return [line for line in found if line["msg"] == "call" and line["path"] == path]

    with start_proxy(tmp_path, etcd.url, flags=flags) as proxy:
        with Client(proxy.target) as client:
            client.Range(key=b"SECRET")
            with pytest.raises(grpcio.RpcError):
                client.Put(key=b"SECRET", value=b"SECRET")
            watch = client.watch(iter(()))
            eventually(lambda: lines_of("/etcdserverpb.KV/Put"), "the put is logged")
            watch.cancel()
        httpx.post(f"{proxy.url}/v3/kv/range?SECRET", json={"key": "U0VDUkVU"}, headers={"cookie": "SECRET"})
        httpx.get(f"{proxy.url}/proxy/health")
        eventually(lambda: lines_of("/proxy/health"), "the health check is logged")

        (read,) = lines_of("/etcdserverpb.KV/Range")
        assert (read["code"], read["protocol"], read["endpoint"]) == ("OK", "HTTP/2", etcd.url)
        assert read["sent_bytes"] > 0
        assert read["received_bytes"] > len("SECRET")
        assert 0 < read["duration_ms"] < 10_000
        assert read["client"].startswith("127.0.0.1:")
        (write,) = lines_of("/etcdserverpb.KV/Put")
        assert (write["code"], write["endpoint"]) == ("PERMISSION_DENIED", "")
        (json_read,) = lines_of("/v3/kv/range")
        assert (json_read["status"], json_read["protocol"], json_read["endpoint"]) == (200, "HTTP/1.1", etcd.url)
        assert lines_of("/proxy/health")[0]["status"] == 200
    assert "SECRET" not in log.read_text()
    assert "U0VDUkVU" not in log.read_text()


@pytest.mark.slow
@pytest.mark.interop
def test_calls_are_not_logged_without_the_access_log_option(tmp_path: Path, etcd: Server) -> None:
    log = tmp_path / "log"
    with start_proxy(tmp_path, etcd.url, flags=(f"--log-outputs={log}",)) as proxy:
        assert httpx.get(f"{proxy.url}/version").status_code == 200
    assert '"call"' not in log.read_text()


@pytest.mark.slow
@pytest.mark.interop
def test_calls_in_a_namespace_are_logged_with_their_endpoint(tmp_path: Path, etcd: Server) -> None:
    """In a namespace each call is reissued, so it has no sink that knows its endpoint."""
    log = tmp_path / "log"
    paths = ("/etcdserverpb.KV/Range", "/v3/kv/range", "/etcdserverpb.Auth/Authenticate")

    def endpoints() -> dict[str, str]:
        found = map(json.loads, log.read_text().splitlines())
        return {line["path"]: line["endpoint"] for line in found if line["msg"] == "call" and line["path"] in paths}

    with start_proxy(tmp_path, etcd.url, flags=("--access-log", f"--log-outputs={log}", "--namespace=a/")) as proxy:
        with Client(proxy.target) as client:
            client.Range(key=b"a")
            with pytest.raises(grpcio.RpcError):
                client.Authenticate(name="a", password="b")
        httpx.post(f"{proxy.url}/v3/kv/range", json={"key": "YQ=="})
        eventually(lambda: len(endpoints()) == len(paths), "all calls are logged")
    assert endpoints() == dict.fromkeys(paths, etcd.url)
