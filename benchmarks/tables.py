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
    baseline, *others = next(iter(rows.values()))

    def line(name: str, row: Row) -> list[str | float]:
        cells = [cell for other in others for cell in (row[other], ratio(name, row, other) or "")]
        return [name, row[baseline], *cells]

    lines = [line(name, row) for name, row in rows.items()]
    if has_median and others:
        medians = [f"**{median_ratio(rows.items(), other):.2f}**" for other in others]
        lines.append(["**Median**", "", *(cell for text in medians for cell in ("", text))])
    lines += [line(name, row) for name, row in (more_rows or {}).items()]
    return table([title, baseline, *(cell for other in others for cell in (other, "Ratio"))], lines)


def transposed(columns: dict[str, dict[str, float]]) -> Rows:
    """Turn each program's figures by row name into rows."""
    names = next(iter(columns.values()))
    return {name: {program: column[name] for program, column in columns.items()} for name in names}


def with_section(page: str, name: str, text: str) -> str:
    """Return `page` with `text` between the markers of `name`, in a new last section if it has no such markers."""
    begin, end = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
    if begin not in page:
        page += f"\n## {name.replace('-', ' ').capitalize()}\n\n{begin}{end}\n"
    return f"{page[: page.index(begin)]}{begin}\n\n{text}\n\n{page[page.index(end) :]}"
