"""Every function that the tour in docs/internals/architecture.md names exists, as do the notes to which it leads."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "internals" / "architecture.md").read_text()
STEP = re.compile(r"^\d+\. `([\w/]+\.py)`\s+`([\w.]+)`", re.MULTILINE)


@pytest.mark.parametrize("heading", ["A start", "A Put", "A watch", "A restore"])
def test_every_function_named_in_the_architecture_page_exists(heading: str) -> None:
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    steps = STEP.findall(section)
    assert len(steps) == len(re.findall(r"^\d+\. ", section, re.MULTILINE)) > 0
    for file, function in steps:
        source = (ROOT / "dualmode" / file).read_text()
        for name in function.split("."):
            assert re.search(rf"^\s*(class|def|async def) {name}\b", source, re.MULTILINE), (file, function)


def test_each_package_with_which_the_tour_continues_has_a_note() -> None:
    packages = re.findall(r"`([\w/]+)/`", "".join(re.findall(r"(?s)Continue with.*?\n\n", PAGE)))
    assert packages
    for package in packages:
        note = ast.get_docstring(ast.parse((ROOT / "dualmode" / package / "__init__.py").read_text()))
        assert "\n\n" in note, package
