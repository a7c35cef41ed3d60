"""Workload selection and pass criteria of the `check` commands."""

from __future__ import annotations

import pytest

from dualmode.ctl.commands.checks import DATASCALE, PERF, Load, evaluate, load_of
from dualmode.ctl.errors import CommandError


def test_check_perf_passes_with_enough_throughput_and_low_latency():
    """990 writes of 10 ms in 10 s, against a target of 100 a second. Like etcdctl, the report adds 1 to the rate."""
    results = list(evaluate([0.01] * 990, Load(100, 1), 10))
    assert results == [
        (True, "Throughput is 100 writes/s"),
        (True, "Slowest request took 0.010000s"),
        (True, "Stddev is 0.000000s"),
    ]


def test_each_failed_criterion_is_reported():
    """20 writes in 1 s, half of them slow, against a target of 100 a second. Like etcdctl, it adds 1 to the rate."""
    results = list(evaluate([0.01] * 10 + [0.9] * 10, Load(100, 1), 1))
    assert results == [
        (False, "Throughput too low: 21 writes/s"),
        (False, "Slowest request took too long: 0.900000s"),
        (False, "Stddev too high: 0.445000s"),
    ]


def test_workloads_are_selected_by_letter_or_name():
    assert load_of("S", PERF) == load_of("small", PERF) == Load(150, 50)  # writes per second, clients
    assert load_of("xLarge", DATASCALE).limit == 3_000_000
    with pytest.raises(CommandError, match="unknown load option x"):
        load_of("x", PERF)
