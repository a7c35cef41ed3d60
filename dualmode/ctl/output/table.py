"""ASCII tables in etcdctl's style."""

from __future__ import annotations

from collections.abc import Sequence


def table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Draw a table with centred headings and right-aligned cells, without a trailing newline."""
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]
    line = "+".join(["", *("-" * (width + 2) for width in widths), ""])
    titles = [_centred(heading, width) for heading, width in zip(headings, widths, strict=True)]
    lines = [line, f"| {' | '.join(titles)} |", line]
    for row in rows:
        cells = [cell.rjust(width) for cell, width in zip(row, widths, strict=True)]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join([*lines, line])


def _centred(text: str, width: int) -> str:
    """Centre `text`, with the extra space on the right if the padding is odd."""
    return (" " * ((width - len(text)) // 2) + text).ljust(width)
