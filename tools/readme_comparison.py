"""Generate the README's comparison with etcd from docs/benchmarks.md: `python -m tools.readme_comparison`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from benchmarks.tables import table, with_section

ROOT: Final = Path(__file__).parents[1]

#: How much a ratio varies between runs, as the README and Benchmarks state.
_NOISE_FACTOR: Final = 1.25

#: For each of the README's labels, the row in Benchmarks.
_LOADS: Final = {
    "A put by a single client": "1 writer: Put, ms",
    "Puts by 32 concurrent clients": "32 writers: Puts/s",
}
_FAILURES: Final = {
    "After the leader's process is killed": "leader killed",
    "After the leader freezes": "leader frozen",
}
_CPU_LOADS: Final = {
    "A put at the leader, with 1 client": "Put at the leader, 1 client",
    "A put at the leader, with 100 clients": "Put at the leader, 100 clients",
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
    return "About the same" if change < 0.05 else f"{change:.0%} {'less' if ratio > 1 else 'more'}"


def with_comparison(readme: str, benchmarks: str) -> str:
    """Return the README with the figures of the Benchmarks page.

    Raises ValueError if its tables measure different versions of dualmode or etcd.
    """
    networks, reference = _section(benchmarks, "real-networks"), _section(benchmarks, "reference")
    failover = _section(benchmarks, "failover")
    programs = sorted(set(re.findall(r"(?:dualmode|etcd) \d+\.\d+\.\d+", networks + reference + failover)))
    if len(programs) != 2:
        raise ValueError(f"cannot compare {', '.join(programs)}: measure reference, real-networks and failover again")

    rows = []
    builds = [_table(networks, "Compiled, ratio"), _table(networks, "Plain, ratio")]
    for heading, column, names in _SPEED_GROUPS:
        rows.append([f"**{heading}**", "", ""])
        for label, name in names.items():
            ratios = [cells[name][head.index(column)] for head, cells in builds]
            rows.append([label, *(speed_in_words(float(ratio)) for ratio in ratios)])

    [trials] = re.findall(r"\d+ trials", failover)
    rows.append([f"**Time until writes resume, median of {trials}**", "", ""])
    _, cells = _table(failover, "Program")
    for label, name in _FAILURES.items():
        etcd, *times = (f"{cells[f'{program}, {name}'][1]} s" for program in (programs[1], "Compiled", "Plain"))
        rows.append([f"{label} (etcd: {etcd})", *times])

    rows.append(["**CPU time, with authentication and 2 ms syncs**", "", ""])
    head, cells = _table(reference, "CPU")
    for label, name in _CPU_LOADS.items():
        ratios = [cells[name][head.index(build) + 1] for build in ("Compiled", "Plain")]
        rows.append([label, *(cost_in_words(float(ratio)) for ratio in ratios)])

    title = ", compared with ".join(programs)
    return with_section(readme, "comparison", table([title, "Compiled build", "Plain build"], rows))


def _section(page: str, name: str) -> str:
    return page[page.index(f"<!-- {name}: begin -->") : page.index(f"<!-- {name}: end -->")]


def _table(text: str, title: str) -> tuple[list[str], dict[str, list[str]]]:
    """Return the head of the table whose first cell starts with `title`, and its rows by their first cell."""
    lines = text[text.index(f"\n| {title}") :].partition("\n\n")[0].strip().splitlines()
    head, _, *rows = ([cell.strip(" *") for cell in line.split("|")[1:-1]] for line in lines)
    return head, {row[0]: row for row in rows}


if __name__ == "__main__":
    _README, _BENCHMARKS = ROOT / "README.md", ROOT / "docs" / "benchmarks.md"
    _README.write_text(with_comparison(_README.read_text("utf-8"), _BENCHMARKS.read_text("utf-8")), "utf-8")
