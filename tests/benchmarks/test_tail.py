"""The table of the tail latency benchmark."""

from __future__ import annotations

from typing import Any

from benchmarks.tail import QUIET, table


def phase(put_p99: float, range_p99: float) -> dict[str, Any]:
    latencies = {"Put": [1000.0, put_p99, 90_000.0], "Range": [400.0, range_p99, 8000.0]}
    return {"seconds": 10.04, "cpu_seconds": 2.5, **latencies}


def test_each_program_is_compared_with_its_own_quiet_baseline() -> None:
    etcd = {QUIET: phase(4000, 2000), "snapshot": phase(20_000, 2000)}
    ours = {QUIET: phase(2000, 1000), "snapshot": phase(3000, 4000)}
    assert table({"etcd": etcd, "dualmode": ours})[2:] == [
        "| quiet | etcd | 10.0 | 2.5 | 1.0/4.0/90.0 | 1.0 | 0.4/2.0/8.0 | 1.0 |",
        "| quiet | dualmode | 10.0 | 2.5 | 1.0/2.0/90.0 | 1.0 | 0.4/1.0/8.0 | 1.0 |",
        "| snapshot | etcd | 10.0 | 2.5 | 1.0/20.0/90.0 | 5.0 | 0.4/2.0/8.0 | 1.0 |",
        "| snapshot | dualmode | 10.0 | 2.5 | 1.0/3.0/90.0 | 1.5 | 0.4/4.0/8.0 | 4.0 |",
    ]
