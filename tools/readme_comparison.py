"""Generate the README's comparison with etcd from docs/benchmarks.md: `python -m tools.readme_comparison`."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks.tables import describe_runs, parse_table, section_of, table, with_section

ROOT: Final = Path(__file__).parents[1]

#: How much a ratio varies between runs, as the README and Benchmarks state.
_NOISE_FACTOR: Final = 1.25

_SECTIONS: Final = ("real-networks", "failover", "reference", "steady-load")
_BUILDS: Final = ("Compiled", "Plain")

#: For each of the README's labels, the row in Benchmarks. The braces stand for etcd's figure.
_LOADS: Final = {
    "A put by a single client (etcd: {} ms)": "1 writer: Put, ms",
    "Puts by 32 concurrent clients (etcd: {} per second)": "32 writers: Puts/s",
}
_FAILURES: Final = {
    "After the leader's process is killed": "leader killed",
    "After the leader freezes": "leader frozen",
}
_CPU_LOADS: Final = {
    "A put at the leader, with 1 client": "Put at the leader, 1 client",
    "A linearizable read at a follower, with 100 clients": "Linearizable Range at a follower, 100 clients",
    "The median of all measured loads": "Median",
}
#: The heading, the column in Benchmarks and the rows of each group. Both disks show the same loads.
_SPEED_GROUPS: Final = [
    ("Speed with 2 ms disk syncs", "3 members, RTT 1 ms, sync 2 ms", _LOADS),
    ("Speed with 8 ms disk syncs", "3 members, RTT 1 ms, sync 8 ms", _LOADS),
]


def speed_in_words(ratio: float) -> str:
    """Describe dualmode's speed, given a ratio of Benchmarks, which is above 1 if dualmode is better."""
    factor = max(ratio, 1 / ratio)
    if round(factor, 1) == 1:
        return "About the same"
    words = f"{factor:.1f} times {'faster' if ratio > 1 else 'slower'}"
    return f"{words}, within the noise" if factor < _NOISE_FACTOR else words


def cost_in_words(ratio: float) -> str:
    """Describe dualmode's cost as a percentage of etcd's, given a ratio of Benchmarks."""
    change = abs(1 / ratio - 1)
    if change < 0.05:
        return "About the same"
    words = f"{change:.0%} {'less' if ratio > 1 else 'more'}"
    return f"{words}, within the noise" if max(ratio, 1 / ratio) < _NOISE_FACTOR else words


def with_comparison(readme: str, benchmarks: str) -> str:
    """Return the README with the figures of the Benchmarks page.

    Raises ValueError if its tables measure different versions of dualmode or etcd.
    """
    networks, failover, reference, steady = sections = [section_of(benchmarks, name) for name in _SECTIONS]
    programs = sorted(set(re.findall(r"(?:dualmode|etcd) \d+\.\d+\.\d+", "".join(sections))))
    if len(programs) != 2:
        raise ValueError(f"cannot compare {', '.join(programs)}: measure {', '.join(_SECTIONS)} again")
    rows = [
        *_speed_rows(networks),
        *_failover_rows(failover, programs[1]),
        *_cpu_rows(reference),
        *_steady_rows(steady),
    ]
    head = [", compared with ".join(programs), *(f"{build} build" for build in _BUILDS)]
    runs = [_runs_of(section) for section in (networks, reference, steady)]
    basis = f"Speeds and CPU times are from {runs[0]}."
    if len(set(runs)) > 1:
        basis = "Speeds are from {}, the CPU times of requests from {}, and the steady load from {}.".format(*runs)
    return with_section(readme, "comparison", f"{table(head, rows)}\n\n{textwrap.fill(basis, 120)}")


def _runs_of(section: str) -> str:
    found = re.search(r"the median of (\d+) runs", section)
    return describe_runs(int(found[1]) if found else 1)


def _speed_rows(section: str) -> Iterator[list[str]]:
    head, *rows = parse_table(section)
    names = [row[0] for row in rows]
    for heading, column, loads in _SPEED_GROUPS:
        yield [f"**{heading}**", "", ""]
        for label, name in loads.items():
            cells, etcd_row = [row[head.index(column)] for row in rows], names.index(name)
            ratios = (cells[names.index(f"{build}, ratio", etcd_row)] for build in _BUILDS)
            yield [label.format(cells[etcd_row]), *(speed_in_words(float(ratio)) for ratio in ratios)]


def _failover_rows(section: str, etcd: str) -> Iterator[list[str]]:
    [trials] = re.findall(r"\d+ trials", section)
    yield [f"**Time until writes resume, median of {trials}**", "", ""]
    medians = {row[0]: f"{row[1]} s" for row in parse_table(section)}
    for label, name in _FAILURES.items():
        yield [f"{label} (etcd: {medians[f'{etcd}, {name}']})", *(medians[f"{build}, {name}"] for build in _BUILDS)]


def _cpu_rows(section: str) -> Iterator[list[str]]:
    yield ["**CPU time of requests, with authentication and 2 ms syncs**", "", ""]
    head, *rows = parse_table(section)
    cells = {row[0]: row for row in rows}
    for label, name in _CPU_LOADS.items():
        yield [label, *(cost_in_words(float(cells[name][head.index(build) + 1])) for build in _BUILDS)]


def _steady_rows(section: str) -> Iterator[list[str]]:
    head, *rows = parse_table(section)
    etcd_costs = {row[0]: float(row[1].replace(",", "")) for row in rows if row[0].endswith("CPU µs per update")}
    cells = {row[0]: row for row in rows}

    def ratio(build: str) -> float:
        # Only the ratios compare figures of the same run. The programs' medians can come from different runs.
        column = head.index(build) + 1
        return sum(etcd_costs.values()) / sum(cost / float(cells[name][column]) for name, cost in etcd_costs.items())

    yield ["**CPU time under the steady load of Kubernetes**", "", ""]
    costs = (cost_in_words(ratio(build)) if build in head else "Not measured" for build in _BUILDS)
    yield ["Watched updates of pod objects, with compactions", *costs]


if __name__ == "__main__":
    _README, _BENCHMARKS = ROOT / "README.md", ROOT / "docs" / "benchmarks.md"
    _README.write_text(with_comparison(_README.read_text("utf-8"), _BENCHMARKS.read_text("utf-8")), "utf-8")
