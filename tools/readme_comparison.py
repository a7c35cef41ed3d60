"""Generate the README's comparison with etcd from the manual's tables: `python -m tools.readme_comparison`."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks.kubernetes import CPU_ROW, MEMORY_ROW
from benchmarks.publishing import pages
from benchmarks.tables import describe_runs, number_in, parse_table, section_of, table, with_section

ROOT: Final = Path(__file__).parents[1]

#: How much a ratio varies between runs, as the README and Benchmarks state.
_NOISE_FACTOR: Final = 1.25

_SECTIONS: Final = ("real-networks", "failover", "reference", "kubernetes")
_BUILDS: Final = ("Compiled", "Plain")

#: For each of the README's labels, the row in Benchmarks. The braces stand for etcd's figure.
_LATENCIES: Final = {"A put by a single client (etcd: {} ms)": "1 writer: Put, ms"}
_RATES: Final = {"Puts by 32 concurrent clients (etcd: {} per second)": "32 writers: Puts/s"}
_NETWORK: Final = "3 members, RTT 1 ms, sync 2 ms"
_FAILURES: Final = {
    "Outage if the leader is killed (etcd: {})": "leader killed",
    "Outage if the leader freezes (etcd: {})": "leader frozen",
}
_REQUEST_COSTS: Final = {"CPU time of requests, median of the basic loads": "Median"}
_KUBERNETES_COSTS: Final = {
    "CPU time under a small Kubernetes control plane": CPU_ROW,
    "Memory under that load (etcd: {} MiB)": MEMORY_ROW,
}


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
    networks, failover, reference, kubernetes = sections = [section_of(benchmarks, name) for name in _SECTIONS]
    programs = sorted(set(re.findall(r"(?:dualmode|etcd) \d+\.\d+\.\d+", "".join(sections))))
    if len(programs) != 2:
        raise ValueError(f"cannot compare {', '.join(programs)}: measure {', '.join(_SECTIONS)} again")
    rows = [
        *_speed_rows(networks, programs[1]),
        *_failover_rows(failover, programs[1]),
        *_cost_rows(reference, _REQUEST_COSTS),
        *_cost_rows(kubernetes, _KUBERNETES_COSTS),
    ]
    head = [", compared with ".join(programs), *(f"{build} build" for build in _BUILDS)]
    runs = [_runs_of(section) for section in (networks, reference, kubernetes)]
    basis = f"Speeds and costs are from {runs[0]}."
    if len(set(runs)) > 1:
        basis = "Speeds are from {}, the CPU times of requests from {}, and Kubernetes' costs from {}.".format(*runs)
    return with_section(readme, "comparison", f"{table(head, rows)}\n\n{textwrap.fill(basis, 120)}")


def _runs_of(section: str) -> str:
    found = re.search(r"the median of (\d+) runs", section)
    return describe_runs(int(found[1]) if found else 1)


def _speed_rows(section: str, etcd: str) -> Iterator[list[str]]:
    head, *rows = parse_table(section)
    names = [row[0] for row in rows]
    cells = [row[head.index(_NETWORK)] for row in rows]
    for label, name in (_LATENCIES | _RATES).items():
        etcd_row = names.index(f"{name}: {etcd}")
        ratios = (float(cells[names.index(f"{build}, ratio", etcd_row)]) for build in _BUILDS)
        if label in _LATENCIES:  # The ratios have two or three digits, so a second decimal would mean nothing.
            speeds = [f"{number_in(cells[etcd_row]) / ratio:.1f} ms" for ratio in ratios]
        else:
            speeds = [speed_in_words(ratio) for ratio in ratios]
        yield [label.format(cells[etcd_row]), *speeds]


def _failover_rows(section: str, etcd: str) -> Iterator[list[str]]:
    medians = {row[0]: f"{row[1]} s" for row in parse_table(section)}
    for label, name in _FAILURES.items():
        yield [label.format(medians[f"{etcd}, {name}"]), *(medians[f"{build}, {name}"] for build in _BUILDS)]


def _cost_rows(section: str, names: dict[str, str]) -> Iterator[list[str]]:
    head, *rows = parse_table(section)
    cells = {row[0]: row for row in rows}
    for label, name in names.items():
        row, columns = cells[name], map(head.index, _BUILDS)
        # A printed ratio is rounded, which would show in a percentage. The row of the median has only ratios.
        ratios = (number_in(row[1]) / number_in(row[at]) if row[at] else number_in(row[at + 1]) for at in columns)
        yield [label.format(row[1]), *map(cost_in_words, ratios)]


if __name__ == "__main__":
    _README = ROOT / "README.md"
    _README.write_text(with_comparison(_README.read_text("utf-8"), "".join(pages().values())), "utf-8")
