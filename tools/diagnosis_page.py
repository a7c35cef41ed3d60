"""Generate the table of problems in docs/diagnosis.md: `python -m tools.diagnosis_page`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.runtime.problems import CRITICAL, NOTE, WARNING, Problem

_HEAD: Final = "| Severity | `problem` |\n| --- | --- |\n"


def with_table(page: str) -> str:
    """Return the text of the page, with the rows of its table replaced by the catalogue's."""
    before, rest = page.split(_HEAD)
    after = rest[rest.index("\n\n") :]
    return before + _HEAD + "\n".join(map(_row, (CRITICAL, WARNING, NOTE))) + after


def _row(severity: str) -> str:
    links = (f"[`{one}`](recover/{one.page}.md)" for one in Problem if one.severity == severity)
    return f"| {severity.title()} | {', '.join(links)} |"


if __name__ == "__main__":
    _PAGE = Path("docs/diagnosis.md")
    _PAGE.write_text(with_table(_PAGE.read_text(encoding="utf-8")), encoding="utf-8")
