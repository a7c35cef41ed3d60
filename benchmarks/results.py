"""Benchmark samples and their statistics: medians, spreads, ratios and performance targets."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from statistics import median
from typing import Any, Final

ETCD: Final = "etcd"
OURS: Final = "dualmode"


@dataclass(frozen=True, slots=True)
class Sample:
    """One run against one server: `operations` took `seconds` of wall time and `cpu_seconds` of server CPU time."""

    operations: int
    seconds: float
    cpu_seconds: float
    p50_microseconds: float
    p99_microseconds: float
    p999_microseconds: float
    #: The load generator's CPU time, or 0 if it was not measured.
    loader_cpu_seconds: float = 0.0

    @property
    def per_second(self) -> float:
        return self.operations / self.seconds

    @property
    def cpu_microseconds(self) -> float:
        """The server's CPU time per operation."""
        return self.cpu_seconds / self.operations * 1e6


def percentile(ordered: Sequence[int], share: float) -> float:
    """Return the nearest-rank percentile of sorted values. `share` is between 0 and 1."""
    return float(ordered[min(len(ordered) - 1, int(share * len(ordered)))])


@dataclass
class Row:
    """One workload and shape, with each server's samples in the order measured. `bar` is the target ratio."""

    workload: str
    shape: str
    bar: float | None
    #: Whether the p99 latency must be no higher than etcd's.
    judges_p99: bool = False
    samples: dict[str, list[Sample]] = field(default_factory=lambda: {ETCD: [], OURS: []})

    def middle(self, server: str, what: str) -> float:
        return median(getattr(sample, what) for sample in self.samples[server])

    def spread(self, server: str, what: str) -> float:
        """Return the range of the samples divided by their median."""
        values = [getattr(sample, what) for sample in self.samples[server]]
        return (max(values) - min(values)) / median(values)

    @property
    def cpu_ratio(self) -> float:
        """dualmode's operations per CPU second, divided by etcd's."""
        return self.middle(ETCD, "cpu_microseconds") / self.middle(OURS, "cpu_microseconds")

    @property
    def speed_ratio(self) -> float:
        return self.middle(OURS, "per_second") / self.middle(ETCD, "per_second")

    def latency_ratio(self, share: str) -> float:
        """Return dualmode's latency divided by etcd's. `share` is "p50" or "p99"."""
        return self.middle(OURS, f"{share}_microseconds") / self.middle(ETCD, f"{share}_microseconds")

    def verdict(self) -> str:
        """Return whether the row meets its targets, as text, or "" if it has none."""
        if self.shape == "1x1" and self.bar is None:
            return self._latency_verdict("p50")
        verdicts = []
        if self.bar is not None:
            verdicts.append(_verdict(self.cpu_ratio >= self.bar, f"{self.bar:.1f}"))
        if self.judges_p99:
            verdicts.append(self._latency_verdict("p99"))
        return ", ".join(verdicts)

    def _latency_verdict(self, share: str) -> str:
        ratio = self.latency_ratio(share)
        return _verdict(ratio <= 1.0, f"{share} {ratio:.2f}x")


def _verdict(passed: bool, text: str) -> str:
    return f"{'PASS' if passed else 'FALLS SHORT'} ({text})"


@dataclass
class Results:
    """All results of one benchmark invocation."""

    machine: dict[str, str]
    rows: list[Row] = field(default_factory=list)
    resident_mib: dict[str, float] = field(default_factory=dict)

    def row(self, workload: str, shape: str, bar: float | None, judges_p99: bool = False) -> Row:
        """Return the row for a workload and shape, creating it if necessary."""
        for row in self.rows:
            if (row.workload, row.shape) == (workload, shape):
                return row
        self.rows.append(Row(workload, shape, bar, judges_p99))
        return self.rows[-1]

    def memory_verdict(self) -> str:
        return _verdict(self.resident_mib[OURS] < self.resident_mib[ETCD], "below etcd's")

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, kept: dict[str, Any]) -> Results:
        rows = [
            Row(**{**row, "samples": {name: [Sample(**one) for one in them] for name, them in row["samples"].items()}})
            for row in kept["rows"]
        ]
        return cls(kept["machine"], rows, kept["resident_mib"])


COLUMNS: Final = (
    *("workload", "shape", "etcd us/op", "dualmode us/op", "CPU ratio", "etcd op/s", "dualmode op/s", "speed ratio"),
    *("etcd p50/p99/p99.9 us", "dualmode p50/p99/p99.9 us", "spread", "target"),
)


def cells(row: Row) -> list[str]:
    """Format one row of the table. us/op is server CPU time, and ratios above 1 favour dualmode."""
    latencies = [
        "/".join(f"{row.middle(server, f'{it}_microseconds'):.0f}" for it in ("p50", "p99", "p999"))
        for server in (ETCD, OURS)
    ]
    spread = max(row.spread(server, "cpu_microseconds") for server in (ETCD, OURS))
    return [
        *(row.workload, row.shape),
        *(f"{row.middle(server, 'cpu_microseconds'):.1f}" for server in (ETCD, OURS)),
        f"{row.cpu_ratio:.2f}",
        *(f"{row.middle(server, 'per_second'):,.0f}" for server in (ETCD, OURS)),
        f"{row.speed_ratio:.2f}",
        *latencies,
        f"{spread:.0%}",
        row.verdict(),
    ]
