"""The loads and the table of the multi-core benchmark."""

from __future__ import annotations

from benchmarks.cores import cases, table
from benchmarks.results import Row, Sample


def test_single_keys_are_measured_over_tls_too() -> None:
    rows = {(case.name, case.shape) for case in cases("", "")}
    names = ("Put", "Range", "Range of 1,000", "Put, TLS", "Range, TLS")
    assert rows == {(name, shape) for name in names for shape in ("10x10", "1000x1")}
    assert [case.name for case in cases("put", "10x10")] == ["Put", "Put, TLS"]


def test_the_load_generator_has_a_column() -> None:
    runs = [Sample(1000, seconds, 0.2, 1.0, 2.0, 3.0, loader_cpu_seconds=0.3) for seconds in (0.25, 0.5, 4.0)]
    row = Row("Put", "10x10", None, samples={"a member": runs, "one proxy": runs[:1]})
    assert table([row])[2:] == [
        "| Put | 10x10 | a member | 2,000 | 200.0 | 0.50 | 0.20 | 0.30 |",
        "| Put | 10x10 | one proxy | 4,000 | 200.0 | 0.25 | 0.20 | 0.30 |",
    ]
