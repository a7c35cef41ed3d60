"""Each scale benchmark at a small size, and how the table reports a failed member."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.h2load import LoadFailedError
from benchmarks.scale import connections, keys, leases
from benchmarks.scale.__main__ import markdown, measure
from benchmarks.scripts import FIRST_LEASE
from benchmarks.targets import started
from benchmarks.workloads import ONE
from dualmode.api import etcdserverpb as pb

RUN_SECONDS = 0.05


@pytest.mark.parametrize(
    ("part", "size", "rows"), [(connections.measure, 20, 5), (leases.measure, 300, 5), (keys.measure, 1050, 8)]
)
def test_each_benchmark_runs_at_a_small_size(part: object, size: int, rows: int) -> None:
    found = dict(measure(part, "dualmode", size, RUN_SECONDS))  # type: ignore[arg-type]
    assert len(found) == rows
    assert next(iter(found.values())) == size
    assert all(value > 0 for name, value in found.items() if name.startswith(("until", "restart", "memory with")))


def test_missing_keys_and_leases_are_detected(tmp_path: Path) -> None:
    with started("dualmode", "scale", ONE, tmp_path) as target:
        target.client.LeaseGrant(ID=FIRST_LEASE, TTL=600)
        target.client.call("Put", pb.PutRequest(key=keys.key(0)))
        leases.prove(target, 1)
        keys.prove(target, 1)
        with pytest.raises(LoadFailedError, match="1 of 2 leases"):
            leases.prove(target, 2)
        with pytest.raises(LoadFailedError, match="1 of 2 keys"):
            keys.prove(target, 2)


def test_a_failed_size_is_marked_in_its_cell() -> None:
    table = {
        "keys": {"a": {10: 10, 100: 100}, "b": {10: 10, 100: 100}},
        "took, s": {"a": {100: 1234.5}, "b": {10: 0.5}},
    }
    assert list(markdown(table, ("a", "b"))) == [
        "| | a | b |",
        "| --- | ---: | ---: |",
        "| keys | 10; 100 | 10; 100 |",
        "| took, s | failed; 1,234 | 0.50; failed |",
    ]
