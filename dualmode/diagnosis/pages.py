"""Find the manual's recovery page for a problem, for `dualmode help PROBLEM`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.runtime.problems import PROBLEMS

#: hatch_build.py puts the pages into a wheel. A checkout has only the originals.
_INSTALLED: Final = Path(__file__).with_name("recover")
_IN_CHECKOUT: Final = Path(__file__).parents[2] / "docs" / "recover"


def pages() -> dict[str, Path]:
    """Return the file for the name of each page, and for the identifier of each problem."""
    directory = _INSTALLED if _INSTALLED.is_dir() else _IN_CHECKOUT
    files = {file.stem: file for file in sorted(directory.glob("*.md"))}
    return files | {name: files[problem.page] for name, problem in PROBLEMS.items() if problem.page in files}


def page_text(topic: str) -> str | None:
    """Return the page for a problem, a page's name or a link such as `docs/recover/slow.md#risk`, or else None."""
    name = topic.partition("#")[0].rpartition("/")[2].lower().removesuffix(".md")
    file = pages().get(name)
    return file.read_text(encoding="utf-8") if file else None


def topics_text() -> str:
    """Return a line for each problem, and the names of the pages."""
    width = max(map(len, PROBLEMS))
    lines = ["`dualmode help NAME` prints the recovery page for one of these problems:", ""]
    lines += [f"  {name:<{width}}  {one.severity:<8}  {one.summary}" for name, one in PROBLEMS.items()]
    lines += ["", "It also takes the name of a page:", ""]
    lines += [f"  {name}" for name in pages() if name not in PROBLEMS]
    return "\n".join(lines)
