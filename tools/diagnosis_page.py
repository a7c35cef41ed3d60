"""Generate the table of problems in docs/diagnosis.md: `python -m tools.diagnosis_page`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.runtime.problems import Problem

_HEAD: Final = "| `problem` | Severity | Reported when |\n| --- | --- | --- |\n"


def with_table(page: str) -> str:
    """Return the text of the page, with the rows of its table replaced by the catalogue's."""
    before, rest = page.split(_HEAD)
    after = rest[rest.index("\n\n") :]
    return before + _HEAD + "\n".join(map(_row, Problem)) + after


def _row(problem: Problem) -> str:
    text = problem.trigger
    if problem.explains:
        text += ". Explains " + ", ".join(f"`{other}`" for other in problem.explains)
    return f"| [`{problem}`](recover/{problem.page}.md) | {problem.severity.title()} | {text} |"


if __name__ == "__main__":
    _PAGE = Path("docs/diagnosis.md")
    _PAGE.write_text(with_table(_PAGE.read_text(encoding="utf-8")), encoding="utf-8")
