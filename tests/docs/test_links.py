"""The pages, headings, source files and tests that the manual refers to exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
#: Directories that a path in the manual may be relative to.
BASES = ("", "dualmode", "dualmode/member", "dualmode/proxy")


def anchors(page: Path) -> set[str]:
    """Return the link anchors of the page's headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_resolve(page: Path) -> None:
    missing = []
    for target in re.findall(r"\]\(([^)\s]+)\)", page.read_text(encoding="utf-8")):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        file = (page.parent / name) if name else page
        if not file.exists() or (anchor and anchor not in anchors(file)):
            missing.append(target)
    assert not missing


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_referenced_source_files_exist(page: Path) -> None:
    named = re.findall(r"`([\w/]+/[\w/]+\.py)[`:]", page.read_text(encoding="utf-8"))
    assert not [name for name in named if not any((ROOT / base / name).exists() for base in BASES)]


def test_the_readmes_ratios_come_from_the_benchmarks_of_the_version_that_it_names() -> None:
    readme, benchmarks = ((ROOT / name).read_text(encoding="utf-8") for name in ("README.md", "docs/benchmarks.md"))
    [version] = re.findall(r"ratios of (dualmode \S+)", readme)
    sections = "".join(text for text in re.findall(r"(?s): begin -->.*?: end -->", benchmarks) if version in text)
    tables = [
        [[cell.strip(" *") for cell in line.split("|")[1:-1]] for line in table.splitlines()]
        for table in re.findall(r"(?m)(?:^\|.*\n)+", sections)
    ]
    # Most tables have a column of ratios for each build. The latency benchmark has a table for each.
    measured = {(row[-3], row[-1]) for table in tables if table[0][-1] == "Ratio" for row in table}
    compiled, plain = (table for table in tables if table[0][0].endswith(", ratio"))
    measured |= {pair for rows in zip(compiled, plain, strict=True) for pair in zip(*rows, strict=True)}
    quoted = set(re.findall(r"\| ([\d.]+) \| ([\d.]+) \|$", readme, re.MULTILINE))
    assert quoted
    assert quoted <= measured


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_referenced_tests_exist(page: Path) -> None:
    named = re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", page.read_text(encoding="utf-8"))
    assert not [name for file, name in named if f"def {name}(" not in (ROOT / file).read_text(encoding="utf-8")]
