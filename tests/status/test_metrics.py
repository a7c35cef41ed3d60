"""The output of /metrics, checked with prometheus-client's parser."""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.rpc.calls import Kind, Method
from dualmode.rpc.method_table import MethodTable
from dualmode.runtime.metrics import Histogram
from dualmode.status.catalogue import FAMILIES
from dualmode.status.metrics import MetricsPage, process_page, rpc_bindings
from dualmode.status.prometheus_text import Family, number_text, render


def samples(text: str) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_a_counter_is_rendered() -> None:
    family = Family("etcd_mvcc_put_total", "counter", "Puts.")
    assert render(family, 3).splitlines() == [
        "# HELP etcd_mvcc_put_total Puts.",
        "# TYPE etcd_mvcc_put_total counter",
        "etcd_mvcc_put_total 3",
    ]


def test_a_counter_without_a_total_suffix_keeps_its_name() -> None:
    assert "# TYPE etcd_server_health_success counter\netcd_server_health_success 1\n" in render(
        FAMILIES["etcd_server_health_success"], 1
    )


def test_a_histogram_is_rendered() -> None:
    histogram = Histogram([0.001, 0.5])
    for value in (0.0001, 0.25, 7):
        histogram.observe(value)
    parsed = samples(render(Family("a_seconds", "histogram", "A.", ("To",)), {("b",): histogram}))
    label = ("To", "b")
    assert parsed == {
        ("a_seconds_bucket", (label, ("le", "0.001"))): 1,
        ("a_seconds_bucket", (label, ("le", "0.5"))): 2,
        ("a_seconds_bucket", (label, ("le", "+Inf"))): 3,
        ("a_seconds_sum", (label,)): 7.2501,
        ("a_seconds_count", (label,)): 3,
    }


def test_labels_are_sorted_by_name() -> None:
    """Go's library sorts them, and scripts that split the lines depend on the order."""
    family = FAMILIES["grpc_server_handled_total"]
    assert render(family, {("unary", "etcdserverpb.KV", "Put", "OK"): 1}).splitlines()[2] == (
        'grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1'
    )


#: Excludes the characters other than line feed that the parser treats as line ends.
LABELS = st.text(st.characters(exclude_categories=["Cs", "Cc", "Zl", "Zp"]) | st.just("\n"))


@pytest.mark.slow
@given(LABELS, LABELS, st.floats() | st.integers(-(1 << 70), 1 << 70))
def test_any_label_and_number_round_trips(one: str, other: str, value: float) -> None:
    text = render(Family("a", "gauge", "A.", ("one", "other")), {(one, other): value})
    [((name, labels), number)] = samples(text).items()
    assert name == "a"
    assert dict(labels) == {"one": one, "other": other}
    assert float(number) == float(value) or (math.isnan(number) and math.isnan(value))


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0"),
        (1 << 60, str(1 << 60)),
        (1.0, "1"),
        (0.25, "0.25"),
        (-math.inf, "-Inf"),
        (math.inf, "+Inf"),
        (math.nan, "NaN"),
    ],
)
def test_numbers_are_formatted_as_prometheus_expects(value: float, text: str) -> None:
    assert number_text(value) == text


def nothing(*_: Any) -> None:
    pass


def test_grpc_method_counters_are_exported_as_zero_before_the_first_call_and_then_count() -> None:
    table = MethodTable([Method("etcdserverpb.KV", "Put", Kind.UNARY, pb.PutRequest, pb.PutResponse, nothing)])
    page = MetricsPage()
    page.bind(rpc_bindings(table))
    labels = (("grpc_method", "Put"), ("grpc_service", "etcdserverpb.KV"), ("grpc_type", "unary"))
    parsed = samples(page.response().body.decode())
    # Three call and message counters, two byte counters, and one counter for each status code.
    assert len(parsed) == 5 + len(Code)
    assert set(parsed.values()) == {0}
    counters = next(iter(table.entries.values())).counters
    counters.started = 5
    counters.ok = 3
    counters.ended(Code.NOT_FOUND)
    counters.ended(Code.OK)
    counters.received_bytes = 12
    counters.sent_bytes = 34
    parsed = samples(page.response().body.decode())
    assert parsed["grpc_server_started_total", labels] == 5
    assert parsed["grpc_server_msg_sent_total", labels] == 4
    assert parsed["etcd_network_client_grpc_received_bytes_total", ()] == 12
    assert parsed["etcd_network_client_grpc_sent_bytes_total", ()] == 34
    code = [("grpc_code", "NotFound"), *labels]
    assert parsed["grpc_server_handled_total", tuple(sorted(code))] == 1


def test_binding_a_value_to_an_undeclared_or_already_bound_metric_fails() -> None:
    page = MetricsPage()
    page.bind({"etcd_mvcc_put_total": lambda: 1})
    with pytest.raises(AssertionError, match="twice"):
        page.bind({"etcd_mvcc_put_total": lambda: 1})
    with pytest.raises(AssertionError, match="not in the catalogue"):
        page.bind({"etcd_mvcc_putt_total": lambda: 1})


def test_metrics_without_a_value_source_are_not_exported() -> None:
    page = MetricsPage()
    assert page.response().body == b""
    assert page.response().content_type == "text/plain; version=0.0.4; charset=utf-8"


async def test_process_metrics_are_exported() -> None:
    parsed = samples((await process_page().scrape({})).body.decode())
    assert parsed["os_fd_used", ()] > 2
    assert parsed["os_fd_limit", ()] >= parsed["os_fd_used", ()]
    assert parsed["process_resident_memory_bytes", ()] > 1e6


def test_every_family_has_a_type_and_one_line_of_help() -> None:
    for name, family in FAMILIES.items():
        assert family.name == name
        assert family.kind in {"counter", "gauge", "histogram"}
        assert family.help
        assert "\n" not in family.help
        assert "\\" not in family.help
