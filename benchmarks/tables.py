"""Markdown tables, and their sections in docs/benchmarks.md."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import median

#: One measurement of each program, by its label. The first program is the baseline of the ratios.
Row = dict[str, float]
#: Rows by name. Lower is better, unless the name ends with "/s".
Rows = dict[str, Row]


def table(head: Sequence[str], rows: Iterable[Sequence[str | float]]) -> str:
    """Return a table whose first column is aligned left, and the others right."""
    lines = [head, ["---", *["---:"] * (len(head) - 1)], *rows]
    return "\n".join("| " + " | ".join(map(_cell, line)) + " |" for line in lines)


def parse_table(text: str) -> list[list[str]]:
    """Return the head and the rows of the only table in `text`, without emphasis."""
    lines = (line for line in text.splitlines() if line.startswith("|") and not line.startswith("| ---"))
    return [[cell.strip(" *") for cell in line.split("|")[1:-1]] for line in lines]


def _cell(value: str | float) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.{0 if value >= 100 or isinstance(value, int) else 1 if value >= 10 else 2}f}"


def ratio(name: str, row: Row, program: str) -> float | None:
    """Return how many times better `program` is than the baseline, or None unless both figures are positive."""
    baseline, figure = next(iter(row.values())), row[program]
    if min(baseline, figure) <= 0:
        return None
    return figure / baseline if name.endswith("/s") else baseline / figure


def median_ratio(rows: Iterable[tuple[str, Row]], program: str) -> float:
    """Return the median of the program's ratios in the (name, row) pairs."""
    return median(found for name, row in rows if (found := ratio(name, row, program)))


def comparison(title: str, rows: Rows, has_median: bool = False, more_rows: Rows | None = None) -> str:
    """Return a table of figures and ratios. `more_rows` follow the median and do not count toward it."""
    return comparison_of_runs(title, [rows], has_median, [more_rows or {}])


def comparison_of_runs(title: str, runs: list[Rows], has_median: bool, more_runs: list[Rows]) -> str:
    """Return a `comparison` in which each cell is the median over the runs. Ratios are taken within each run."""
    baseline, *others = next(iter(runs[0].values()))

    def line(name: str, rows: list[Row]) -> list[str | float]:
        cells: list[str | float] = [name, median(row[baseline] for row in rows)]
        for other in others:
            ratios = [found for row in rows if (found := ratio(name, row, other))]
            cells += [median(row[other] for row in rows), median(ratios) if ratios else ""]
        return cells

    lines = [line(name, [run[name] for run in runs]) for name in runs[0]]
    if has_median and others:
        medians = [median(median_ratio(run.items(), other) for run in runs) for other in others]
        lines.append(["**Median**", "", *(cell for value in medians for cell in ("", f"**{value:.2f}**"))])
    lines += [line(name, [run[name] for run in more_runs]) for name in more_runs[0]]
    return table([title, baseline, *(cell for other in others for cell in (other, "Ratio"))], lines)


def transposed(columns: dict[str, dict[str, float]]) -> Rows:
    """Turn each program's figures by row name into rows."""
    names = next(iter(columns.values()))
    return {name: {program: column[name] for program, column in columns.items()} for name in names}


def describe_runs(count: int) -> str:
    """Return the words with which a table's conditions give its number of runs."""
    return "one run" if count == 1 else f"the median of {count} runs"


def section_of(page: str, name: str) -> str:
    """Return the text between the markers of `name`, or "" if `page` has none."""
    return page.partition(f"<!-- {name}: begin -->")[2].partition(f"<!-- {name}: end -->")[0]


def with_section(page: str, name: str, text: str) -> str:
    """Return `page` with `text` between the markers of `name`, in a new last section if it has no such markers."""
    begin, end = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
    if begin not in page:
        page += f"\n## {name.replace('-', ' ').capitalize()}\n\n{begin}{end}\n"
    return f"{page[: page.index(begin)]}{begin}\n\n{text}\n\n{page[page.index(end) :]}"
