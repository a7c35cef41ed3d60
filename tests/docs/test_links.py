"""The pages, headings, source files and tests that the manual refers to exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

from tests.docs.headings import anchors

ROOT = Path(__file__).parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
#: Directories that a path in the manual may be relative to.
BASES = ("", "dualmode", "dualmode/member", "dualmode/proxy")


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


#: The headings that the messages, alerts and chart of earlier releases name, as (page, anchor).
RELEASED_HEADINGS = [
    ("clusters.md", "changing-all-addresses"),
    ("containers.md", "replacing-bitnamis-image"),
    ("containers.md", "restoring"),
    ("containers.md", "the-user"),
    ("kubernetes.md", "installing"),
    ("kubernetes.md", "resizing"),
    ("kubernetes.md", "restoring"),
    ("limits.md", "prefix-quotas"),
]


@pytest.mark.parametrize(("page", "anchor"), RELEASED_HEADINGS)
def test_a_heading_that_a_released_message_names_still_exists(page: str, anchor: str) -> None:
    assert anchor in anchors(ROOT / "docs" / page)


def test_the_sites_navigation_lists_every_page() -> None:
    listed = set(re.findall(r"[\w/-]+\.md", (ROOT / "mkdocs.yml").read_text()))
    assert {str(page.relative_to(ROOT / "docs")) for page in (ROOT / "docs").rglob("*.md")} <= listed


@pytest.mark.parametrize("page", [ROOT / "README.md", ROOT / "docs" / "index.md"], ids=lambda page: page.name)
def test_a_table_of_contents_has_the_groups_of_the_sites_navigation(page: Path) -> None:
    """The tables omit the nested group of recovery pages, which Troubleshooting lists."""
    _home, guide, look_up = yaml.load((ROOT / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    navigation = []
    for group in guide["Guide"] + look_up["Look-up"]:
        [(name, entries)] = group.items()
        navigation.append((name, [Path(entry).name for entry in entries if isinstance(entry, str)]))

    rows = re.findall(r"^\| ([\w-]+) \| (\[.*\)) \|$", page.read_text(encoding="utf-8"), re.MULTILINE)
    assert [(name, re.findall(r"[\w-]+\.md", links)) for name, links in rows] == navigation


#: For each row of the README's table, the benchmark's row and, for a latency, its column.
README_RATIOS = {
    "Median of 9 measures, 2 ms syncs": ("Median", "3 members, RTT 1 ms, sync 2 ms"),
    "Put latency, 1 writer, 2 ms syncs": ("1 writer: Put, ms", "3 members, RTT 1 ms, sync 2 ms"),
    "Puts per second, 32 writers, 8 ms syncs": ("32 writers: Puts/s", "3 members, RTT 1 ms, sync 8 ms"),
    "After the leader's process is killed": ("Leader killed: next Put, ms", "5 members, RTT 10 ms, sync 8 ms"),
    "After the leader freezes": ("Leader frozen: next Put, ms", "5 members, RTT 10 ms, sync 8 ms"),
    "Median of 12 loads": ("Median", None),
    "Put at the leader, 1 client": ("Put at the leader, 1 client", None),
    "Linearizable Range at a follower, 100 clients": ("Linearizable Range at a follower, 100 clients", None),
}


def test_the_readmes_ratios_come_from_the_benchmarks_of_the_version_that_it_names() -> None:
    readme, benchmarks = ((ROOT / name).read_text(encoding="utf-8") for name in ("README.md", "docs/benchmarks.md"))
    [version] = re.findall(r"speed ratios of (dualmode \S+) on", readme)
    sections = "".join(
        text
        for section in ("reference", "real-networks")
        for text in re.findall(rf"(?s){section}: begin -->.*?: end -->", benchmarks)
        if version in text
    )
    tables = [
        [[cell.strip(" *") for cell in line.split("|")[1:-1]] for line in table.splitlines()]
        for table in re.findall(r"(?m)(?:^\|.*\n)+", sections)
    ]
    [cpu] = (table for table in tables if table[0][0].startswith("CPU"))
    latencies = [table for table in tables if table[0][0].endswith(", ratio")]  # compiled, then plain

    def measured(row_name: str, condition: str | None) -> tuple[str, ...]:
        if condition is None:
            return next((row[-3], row[-1]) for row in cpu if row[0] == row_name)
        return tuple(row[table[0].index(condition)] for table in latencies for row in table if row[0] == row_name)

    quoted = re.findall(r"^\| (.+) \| ([\d.]+) \| ([\d.]+) \|$", readme, re.MULTILINE)
    assert quoted == [(label, *measured(*source)) for label, source in README_RATIOS.items()]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_referenced_tests_exist(page: Path) -> None:
    named = re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", page.read_text(encoding="utf-8"))
    assert not [name for file, name in named if f"def {name}(" not in (ROOT / file).read_text(encoding="utf-8")]
