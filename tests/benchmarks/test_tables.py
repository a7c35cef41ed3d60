"""The benchmarks' tables and conclusions, and how they get into docs/benchmarks.md."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks import publishing, sustained_writes
from benchmarks.load.result import percentile
from benchmarks.networks import latency
from benchmarks.reference.cpu import LOADS, render
from benchmarks.sustained_writes import BACKLOG, DISK, FAILED, MEMORY, P50, P99, PUTS
from benchmarks.tables import comparison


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


def test_several_runs_give_the_median_of_the_ratios_within_each_run() -> None:
    """The ratio of the two median costs would be 0.75."""
    runs = [{"loads": {"Put": {"etcd": a, "Plain": b}}, "others": {}} for a, b in ((3, 1), (8, 4), (2, 8))]
    assert render(runs).splitlines()[2:] == [
        "| Put | 3 | 4 | 2.00 |",
        "| **Median** |  |  | **2.00** |",
        "",
        "Each cell is the median of 3 runs. Plain had the median ratios 3.00, 2.00, 0.25.",
    ]
    assert render(runs[0]).endswith("| **Median** |  |  | **3.00** |")


def test_the_latency_tables_take_median_ratios_without_election_and_failure_counts() -> None:
    """Each ratio is etcd's latency divided by Plain's, and the median of 1 and 2 is 1.5."""
    counts = {name: {"etcd": 100, "Plain": 1} for name in (latency.ELECTIONS, latency.FAILED)}
    figures = {
        "fast": {"Put, ms": {"etcd": 3.0, "Plain": 3.0}, "Get, ms": {"etcd": 8.0, "Plain": 4.0}} | counts,
        "slow": {"Put, ms": {"etcd": 18.0, "Plain": 2.0}} | counts,
    }
    etcd, plain = (table.splitlines() for table in latency.render(figures).split("\n\n"))
    assert etcd[2:4] == ["| Put, ms | 3.00 | 18.0 |", "| Get, ms | 8.00 |  |"]
    assert plain == [
        "| Plain, ratio | fast | slow |",
        "| --- | ---: | ---: |",
        "| Put, ms | 1.00 | 9.00 |",
        "| Get, ms | 2.00 |  |",
        "| **Median** | **1.50** | **9.00** |",
        "| Elections under load | 1 | 1 |",
        "| Failed calls | 1 | 1 |",
    ]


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
