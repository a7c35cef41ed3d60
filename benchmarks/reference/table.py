"""The Markdown table of the reference benchmark, as docs/benchmarks.md holds it."""

from __future__ import annotations

from statistics import median
from typing import Final

#: The figures of one row by program: "etcd", "compiled" and "dualmode" (plain Python).
Figures = dict[str, float]

_TITLES: Final = {"compiled": "Compiled", "dualmode": "Plain"}
_BEGIN, _END = "<!-- reference: begin -->", "<!-- reference: end -->"


def markdown(loads: dict[str, Figures], others: dict[str, Figures]) -> str:
    """Return the table. `loads` holds CPU microseconds per operation, and the names in `others` include their unit."""
    builds = [build for build in _TITLES if build in next(iter(loads.values()))]

    def row(name: str, figures: Figures) -> list[str]:
        cells = [name, _number(figures["etcd"])]
        for build in builds:
            cells += [_number(figures[build]), f"{figures['etcd'] / figures[build]:.2f}"]
        return cells

    head, medians = ["CPU µs per operation", "etcd"], ["**Median**", ""]
    for build in builds:
        head += [_TITLES[build], "Ratio"]
        medians += ["", f"**{median(figures['etcd'] / figures[build] for figures in loads.values()):.2f}**"]
    rows = [head, ["---"] + ["---:"] * (len(head) - 1), *map(row, loads, loads.values()), medians]
    return "\n".join("| " + " | ".join(cells) + " |" for cells in [*rows, *map(row, others, others.values())])


def with_table(page: str, table: str) -> str:
    """Return `page` with `table` between its markers. Raises `ValueError` if they are missing."""
    return f"{page[: page.index(_BEGIN)]}{_BEGIN}\n\n{table}\n\n{page[page.index(_END) :]}"


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.1f}"
