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


def number_in(cell: str) -> float:
    """Return the number that a cell shows."""
    return float(cell.replace(",", ""))


def _as_printed(figure: float) -> float:
    """Round a figure as its cell does, unless that would leave less than two digits to compare."""
    return number_in(_cell(figure)) if figure >= 0.1 else figure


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
    """Return a `comparison` in which each figure is the median over the runs. The ratios follow from those figures."""
    baseline, *others = next(iter(runs[0].values()))

    def medians(runs: list[Rows]) -> Rows:
        return {
            name: {program: median(run[name][program] for run in runs) for program in row}
            for name, row in runs[0].items()
        }

    def shown_ratio(name: str, row: Row, other: str) -> float | None:
        return ratio(name, {program: _as_printed(figure) for program, figure in row.items()}, other)

    def line(name: str, row: Row) -> list[str | float]:
        cells = (cell for other in others for cell in (row[other], shown_ratio(name, row, other) or ""))
        return [name, row[baseline], *cells]

    rows = medians(runs)
    lines = [line(name, row) for name, row in rows.items()]
    if has_median and others:
        middle = (median(filter(None, (shown_ratio(name, rows[name], other) for name in rows))) for other in others)
        lines.append(["**Median**", "", *(cell for value in middle for cell in ("", f"**{value:.2f}**"))])
    lines += [line(name, row) for name, row in medians(more_runs).items()]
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
