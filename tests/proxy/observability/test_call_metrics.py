"""Per-call metrics and the bound on their label values."""

from __future__ import annotations

from typing import Any

from dualmode.http.interface import Fields, RequestHead
from dualmode.proxy.observability.call_metrics import CallMetrics
from dualmode.proxy.observability.observed_calls import CallObservers
from dualmode.status.catalogue import FAMILIES
from dualmode.status.prometheus_text import render
from tests.proxy.observability.fakes import Clock, FakeRoute, grpc, http
from tests.rpc.fake_link import FakeLink


def record_call(metrics: CallMetrics, head: RequestHead, *fields: tuple[bytes, bytes]) -> None:
    """Let `metrics` observe one call whose response has the given fields."""
    inner = FakeRoute()
    inner.handler = lambda link: link.respond(1, Fields(*fields), b"")

    link: Any = FakeLink()
    CallObservers(Clock(), (metrics.note,))(head, link.peer, inner).serve(link, 1, head, b"")


def rendered(metrics: CallMetrics) -> str:
    return "".join(render(FAMILIES[name], value()) for name, value in metrics.bindings().items())


def test_calls_are_counted_by_method_and_code() -> None:
    metrics = CallMetrics()
    for status in (b"0", b"0", b"14"):
        record_call(metrics, grpc(), (b":status", b"200"), (b"grpc-status", status))
    record_call(metrics, http(b"/v3/kv/range?x=1"), (b":status", b"200"))
    text = rendered(metrics)
    assert 'calls_ended_total{code="OK",method="/etcdserverpb.KV/Put"} 2' in text
    assert 'calls_ended_total{code="UNAVAILABLE",method="/etcdserverpb.KV/Put"} 1' in text
    assert 'calls_ended_total{code="200",method="/v3/kv/range"} 1' in text
    assert 'call_seconds_count{method="/etcdserverpb.KV/Put"} 3' in text


def test_unknown_methods_share_one_label_value() -> None:
    metrics = CallMetrics()
    for number in range(50):
        record_call(metrics, grpc(b"/made.Up/%d" % number), (b":status", b"200"), (b"grpc-status", b"9" * (number + 3)))
    text = rendered(metrics)
    assert text.count("call_seconds_count") == 1
    # The 50 invented status codes must not create 50 series either.
    assert text.count("calls_ended_total{") <= 20


def test_a_call_without_a_response_is_counted_with_code_none() -> None:
    metrics = CallMetrics()
    inner = FakeRoute()

    link: Any = FakeLink()
    CallObservers(Clock(), (metrics.note,))(grpc(), link.peer, inner).serve(link, 1, grpc(), b"")
    inner.link.reset_stream(1, 8)
    assert '{code="none",method="/etcdserverpb.KV/Put"} 1' in rendered(metrics)
