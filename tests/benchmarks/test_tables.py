"""The benchmarks' tables and conclusions, and how they get into docs/benchmarks.md."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks import publishing, sustained_writes
from benchmarks.load.result import percentile
from benchmarks.networks import latency
from benchmarks.reference.cpu import LOADS, render
from benchmarks.sustained_writes import BACKLOG, DISK, FAILED, MEMORY, P50, P99, PUTS
from benchmarks.tables import comparison, number_in, parse_table


def test_percentiles_use_the_nearest_rank() -> None:
    assert [percentile([1, 2, 3, 4], fraction) for fraction in (0.5, 0.99, 1.0)] == [3, 4, 4]


def test_a_ratio_above_1_is_better_for_both_costs_and_rates() -> None:
    """The ratio is Plain / etcd for a row whose name ends in "/s", and etcd / Plain for the others."""
    rows = {
        "Put, µs": {"etcd": 1000.0, "Plain": 500.0},
        "Puts/s": {"etcd": 10.0, "Plain": 40.0},
        "Get, µs": {"etcd": 1.0, "Plain": 2.0},
    }
    table = comparison("Load", rows, has_median=True, more_rows={"Elections": {"etcd": 1, "Plain": 0}})
    assert table.splitlines() == [
        "| Load | etcd | Plain | Ratio |",
        "| --- | ---: | ---: | ---: |",
        "| Put, µs | 1,000 | 500 | 2.00 |",
        "| Puts/s | 10.0 | 40.0 | 4.00 |",
        "| Get, µs | 1.00 | 2.00 | 0.50 |",
        "| **Median** |  |  | **2.00** |",
        "| Elections | 1 | 0 |  |",
    ]


def test_several_runs_give_the_ratio_of_the_median_figures() -> None:
    runs = [{"loads": {"Put": {"etcd": a, "Plain": b}}, "others": {}} for a, b in ((3, 1), (8, 4), (2, 8))]
    assert render(runs).splitlines()[2:] == [
        "| Put | 3 | 4 | 0.75 |",
        "| **Median** |  |  | **0.75** |",
        "",
        "Each figure is the median of 3 runs. The runs of Plain had the median ratios 3.00, 2.00, 0.25.",
    ]
    assert render(runs[:1]).endswith("| **Median** |  |  | **3.00** |")


def test_a_ratio_follows_from_the_rounded_figures_unless_they_have_only_one_digit() -> None:
    rows = {"Put": {"etcd": 128.4, "Plain": 10.04}, "Get": {"etcd": 0.014, "Plain": 0.007}}
    assert comparison("Load", rows).splitlines()[2:] == ["| Put | 128 | 10.0 | 12.8 |", "| Get | 0.01 | 0.01 | 2.00 |"]


def test_every_ratio_on_the_benchmarks_page_follows_from_the_figures_beside_it() -> None:
    page = "".join(publishing.pages().values())
    tables = [text for text in re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE) if "| Ratio |" in text]
    assert len(tables) >= 3
    for text in tables:
        head, *lines = parse_table(text)
        programs = {title: index for index, title in enumerate(head) if index and title != "Ratio"}
        names = [line[0] for line in lines]
        rows = [(line[0], {one: number_in(line[at] or "0") for one, at in programs.items()}) for line in lines]
        end = names.index("Median") if "Median" in names else len(rows)
        derived = comparison(head[0], dict(rows[:end]), end < len(rows), dict(rows[end + 1 :]))
        assert parse_table(derived) == [head, *lines]


def test_the_latency_table_has_the_median_of_the_runs_and_hides_no_loss_or_failure() -> None:
    def run(etcd_ms: float, plain_ms: float, failed: int) -> dict:
        pairs = {"1 writer: Put, ms": (etcd_ms, plain_ms), "Won, ms": (8.0, 1.0), "Lost, ms": (1.0, 2.0)}
        pairs |= {latency.ELECTIONS: (0, 0), latency.FAILED: (0, failed)}
        return {"fast": {name: {"etcd": etcd, "Plain": plain} for name, (etcd, plain) in pairs.items()}}

    assert latency.render([run(6.0, 1.0, 0), run(4.0, 4.0, 1), run(9.0, 3.0, 0)]).splitlines()[2:] == [
        "| **1 writer: Put, ms: etcd** | 6.00 |",
        "| Plain, ratio | 3.00 |",
        "| **Lost, ms: etcd** | 1.00 |",
        "| Plain, ratio | 0.50 |",
        "| Plain, median ratio of all loads | 3.00 |",
        "| Failed calls, Plain | 1 |",
    ]


def test_a_large_store_replaces_only_its_own_columns_and_conditions(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(publishing, "PAGE", page := tmp_path / "page.md")
    page.write_text("")
    for release, store, cost in (("0.9.0", "pods", 1.0), ("0.9.0", "noise", 2.0), ("0.10.0", "pods", 4.0)):
        record = {"benchmark": "large-store", "conditions": f"dualmode {release}; {store}; one run."}
        publishing._show(record | {"figures": {"Get, CPU µs": {"etcd": 8.0, "Plain": cost}}}, save=True)
    assert "| pods: etcd | pods: Plain, ratio | noise: etcd | noise: Plain, ratio |\n" in page.read_text()
    assert "| Get, CPU µs | 8.00 | 2.00 | 8.00 | 4.00 |\n" in page.read_text()
    assert (
        "|\n\ndualmode 0.10.0; one run. Stores: pods.\n\ndualmode 0.9.0; one run. Stores: noise.\n" in page.read_text()
    )
    record = {"benchmark": "large-store", "conditions": "dualmode 0.10.0; noise; one run."}
    publishing._show(record | {"figures": {"Get, CPU µs": {"etcd": 8.0, "Plain": 2.0}}}, save=True)
    assert "|\n\ndualmode 0.10.0; one run.\n\n<" in page.read_text()


@pytest.mark.parametrize(
    ("name", "figure_at", "is_growing"),
    [
        (DISK, lambda minute: 500 + 100 * minute, True),
        (DISK, lambda minute: 500 + 100 * min(minute, 5), False),
        (DISK, lambda minute: 500 + 300 * (minute % 2), False),
        (BACKLOG, lambda minute: 2000 * minute, True),
        (BACKLOG, lambda minute: 10 * minute, False),
        (P99, lambda minute: 2**minute, True),
        (P99, lambda minute: 900 if minute == 14 else 10, False),
    ],
    ids=["growing disk", "warm-up", "sawtooth", "growing backlog", "negligible backlog", "growing p99", "one spike"],
)
def test_only_lasting_growth_is_reported(name: str, figure_at: Callable[[int], float], is_growing: bool) -> None:
    """A figure counts as growing if it is clearly higher in the last third of the run than in the middle third."""
    flat = {PUTS: 1000, BACKLOG: 0, DISK: 500, MEMORY: 200, P50: 5, P99: 10, FAILED: 0}
    intervals = [flat | {name: figure_at(minute)} for minute in range(15)]
    assert sustained_writes.growing(intervals) == [name] * is_growing
    assert ("Plain, still growing" in sustained_writes.render({"Plain": intervals})) == is_growing


def test_the_benchmarks_page_has_a_row_for_every_reference_load() -> None:
    page = publishing.PAGE.read_text(encoding="utf-8")
    assert [name for name in LOADS if f"| {name} |" not in page] == []


def test_publishing_replaces_only_the_benchmarks_section(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Publishing renders a result file between that benchmark's markers, here as median, minimum and maximum.

    An invalid result file leaves the page unchanged.
    """
    page, record = tmp_path / "page.md", tmp_path / "record.json"
    monkeypatch.setattr(publishing, "PAGE", page)
    page.write_text("before\n<!-- failover: begin -->\nold\n<!-- failover: end -->\nafter\n")
    record.write_text(
        json.dumps({"benchmark": "failover", "conditions": "2 cores.", "figures": {"Plain": [900, 100, 200]}})
    )
    assert CliRunner().invoke(publishing.main, [str(record)]).exit_code == 0
    text = page.read_text()
    assert text.startswith("before\n<!-- failover: begin -->\n\n| Program |")
    assert text.endswith("| Plain | 0.20 | 0.10 | 0.90 |\n\n2 cores.\n\n<!-- failover: end -->\nafter\n")

    record.write_text("{}")
    assert "not a benchmark's result file" in CliRunner().invoke(publishing.main, [str(record)]).output
    assert page.read_text() == text


@pytest.mark.parametrize("name", ["page.md", "internals/measurements.md"])
def test_publishing_writes_into_the_page_that_has_the_section(name, tmp_path, monkeypatch):
    monkeypatch.setattr(publishing, "PAGE", tmp_path / "page.md")
    (tmp_path / "internals").mkdir()
    for page in ("page.md", "internals/measurements.md"):
        (tmp_path / page).write_text("<!-- failover: begin -->\nold\n<!-- failover: end -->\n" * (page == name))
    publishing._show({"benchmark": "failover", "conditions": "new", "figures": {"Plain": [900]}}, save=True)
    assert [file for file, text in publishing.pages().items() if "new" in text] == [tmp_path / name]


@pytest.mark.parametrize(("machine", "line"), [("2 cores.", "3 kills."), ("8 cores.", "3 kills. 8 cores.")])
def test_publishing_adds_a_missing_section_and_names_only_another_machine(machine, line, tmp_path, monkeypatch):
    page, file = tmp_path / "page.md", tmp_path / "record.json"
    monkeypatch.setattr(publishing, "PAGE", page)
    page.write_text("Measured on 2\ncores.\n")
    record = {
        "benchmark": "failover",
        "conditions": "3 kills.",
        "machine": machine,
        "figures": {"Plain": [900, 100, 200]},
    }
    file.write_text(json.dumps(record))
    assert CliRunner().invoke(publishing.main, [str(file), str(file)]).exit_code == 0
    text = page.read_text()
    assert text.startswith("Measured on 2\ncores.\n\n## Failover\n\n<!-- failover: begin -->\n\n| Program |")
    assert text.endswith(f"| Plain | 0.20 | 0.10 | 0.90 |\n\n{line}\n\n<!-- failover: end -->\n")
    assert text.count("## Failover") == 1
