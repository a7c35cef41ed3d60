"""Find the pages of the manual, for `dualmode help PAGE` and `dualmode help PROBLEM`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.runtime.problems import PROBLEMS

#: hatch_build.py puts the pages into a wheel. A checkout has only the originals.
_INSTALLED: Final = Path(__file__).with_name("docs")
_IN_CHECKOUT: Final = Path(__file__).parents[1] / "docs"


def _pages(pattern: str) -> dict[str, Path]:
    directory = _INSTALLED if _INSTALLED.is_dir() else _IN_CHECKOUT
    return {file.stem: file for file in sorted(directory.glob(pattern))}


def page_text(topic: str) -> str | None:
    """Return the page for a problem, a page's name or a link such as `docs/recover/slow.md#risk`, or else None."""
    name = topic.partition("#")[0].rpartition("/")[2].lower().removesuffix(".md")
    file = _pages("**/*.md").get(PROBLEMS[name].page if name in PROBLEMS else name)
    return file.read_text(encoding="utf-8") if file else None


def contents_text() -> str:
    """Return the file name and the title of each page, other than the recovery pages."""
    files = _pages("*.md").values()
    width = max((len(file.name) for file in files), default=0)
    lines = ["`dualmode help PAGE` prints one of these pages. It also takes the target of a link between them.", ""]
    for file in files:
        title = file.read_text(encoding="utf-8").partition("# ")[2].partition("\n")[0]
        lines.append(f"  {file.name:<{width}}  {title}")
    return "\n".join([*lines, "", "`dualmode help problems` lists the recovery pages."])


def problems_text() -> str:
    """Return a line for each problem, and the names of the recovery pages."""
    width = max(map(len, PROBLEMS))
    lines = ["`dualmode help NAME` prints the recovery page for one of these problems:", ""]
    lines += [f"  {name:<{width}}  {one.severity:<8}  {one.summary}" for name, one in PROBLEMS.items()]
    lines += ["", "It also takes the name of a page:", ""]
    lines += [f"  {name}" for name in _pages("recover/*.md") if name not in PROBLEMS]
    return "\n".join(lines)
