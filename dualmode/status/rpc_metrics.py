"""Per-method gRPC counters under go-grpc-prometheus' names, exported from start-up even while zero."""

from __future__ import annotations

from collections.abc import Callable

from dualmode.errors import CODE_NAMES
from dualmode.rpc.counters import MethodCounters
from dualmode.rpc.method_table import MethodTable
from dualmode.status.prometheus_text import Labels, Value

#: Metric names, each with a function that returns its current value.
Bindings = dict[str, Callable[[], Value]]


def rpc_bindings(table: MethodTable) -> Bindings:
    """Return the gRPC metrics of the methods in `table`."""
    rows: list[tuple[Labels, MethodCounters]] = [
        ((entry.method.kind.value, entry.method.service, entry.method.name), entry.counters)
        for entry in table.entries.values()
    ]
    return {
        "grpc_server_started_total": lambda: {labels: counters.started for labels, counters in rows},
        "grpc_server_handled_total": lambda: {
            (*labels, name): counters.handled(code) for labels, counters in rows for code, name in CODE_NAMES.items()
        },
        "grpc_server_msg_received_total": lambda: {labels: counters.messages_received for labels, counters in rows},
        "etcd_network_client_grpc_received_bytes_total": lambda: sum(counters.received_bytes for _, counters in rows),
        "etcd_network_client_grpc_sent_bytes_total": lambda: sum(counters.sent_bytes for _, counters in rows),
        "grpc_server_msg_sent_total": lambda: {labels: counters.messages_sent for labels, counters in rows},
    }
