"""The benchmark commands, at the smallest sizes."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks import BENCHMARKS, ctl, idle_and_bulk, pauses, publishing, workloads
from benchmarks.__main__ import main
from benchmarks.reference import cached_reads, cpu, proxy
from benchmarks.tables import parse_table
from tests.campaigns.comparison.applications.kubernetes import ApiServer
from tests.campaigns.comparison.memory import own_cgroup
from tests.campaigns.comparison.programs import missing_programs
from tests.harness.deployment import deployed, key
from tests.harness.grpc_client import Client


@pytest.fixture(autouse=True)
def temporary_results(tmp_path, monkeypatch):
    monkeypatch.setattr(publishing, "RESULTS", tmp_path)


def run(*arguments: str) -> str:
    """Run a benchmark that must succeed, and return its standard output."""
    result = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def row_names(output: str) -> list[str]:
    """Return the first cell of each row of a table, without its head."""
    return [line.split("|")[1].strip() for line in output.splitlines() if line.startswith("|")][2:]


@pytest.mark.parametrize("name", BENCHMARKS)
def test_a_benchmark_that_has_a_section_in_the_docs_can_rewrite_it(name: str) -> None:
    """`--save` writes a benchmark's results between its `begin` and `end` markers in docs/benchmarks.md."""
    can_be_saved = "--save" in run(name, "--help")
    assert can_be_saved or f"<!-- {name}: begin -->" not in "".join(publishing.pages().values())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--program=/no/such/etcd"], "nor an executable file"),
        (["--program=plain", "--program=dualmode"], "listed twice"),
        (["--program=plain", "--load=/no/such/generator"], "not an executable file"),
        (["--program=plain", "--only=Put", "--only=nothing"], "no row has 'nothing'"),
        (["--program=plain", "--load=python", "--only=watch-cache"], "needs the Go generator"),
    ],
)
def test_wrong_options_are_refused(arguments: list[str], message: str, tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["reference", f"--json={tmp_path}/figures.json", *arguments])
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.full
def test_every_reference_load_runs(tmp_path: Path) -> None:
    """The benchmark workloads run on three uncompiled ("plain") members.

    `run_for(0)` does one operation per client.
    """
    with deployed(["plain"] * 3, tmp_path, ("--election-timeout=3000",)) as cluster:
        for load in cpu.LOADS.values():
            small = replace(load, clients=min(load.clients, 3), watchers=min(load.watchers, 3), per_second=0)
            with small.connected(cluster) as run_for:
                assert run_for(0).operations == small.clients


@pytest.mark.full
def test_the_user_of_the_watch_cache_reads_at_a_follower_and_through_the_proxy(tmp_path: Path) -> None:
    with (
        deployed(["plain"] * 3, tmp_path, ("--election-timeout=3000",)) as cluster,
        cached_reads.front("plain", cluster) as front,
    ):
        for server in (cluster.followers()[0], front.proxy):
            with Client(server.target, cluster.tls.for_user(cached_reads.USER)) as client:
                assert client.Range(key=key(0)).count == 1


def test_a_reference_run_of_only_watch_cache_reads_has_no_median() -> None:
    rows = {"A read, p99 ms": {"etcd": 4.0, "Plain": 2.0}}
    assert parse_table(cpu.render([{"loads": {}, "others": rows}]))[1:] == [["A read, p99 ms", "4.00", "2.00", "2.00"]]


@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "rows"),
    [(["proxy", "--program=etcd"], proxy.LOADS), (["workloads", "--shape=2x2"], workloads.WORKLOADS)],
    ids=["proxy", "workloads"],
)
def test_a_cpu_benchmark_measures_every_row(arguments: list[str], rows: dict[str, object], tmp_path: Path) -> None:
    output = run(*arguments, "--program=plain", "--seconds=0", "--repetitions=1", f"--json={tmp_path}/figures.json")
    assert row_names(output) == list(rows)


@pytest.mark.full
def test_the_idle_and_bulk_benchmark_measures_every_row() -> None:
    output = run("idle-and-bulk", "--program=plain", "--load=python", "--seconds=0.01", "--rounds=1", "--keys=200")
    quiet, bulk, _ = output.split("\n\n")
    assert row_names(quiet) == [cpu.IDLE, *idle_and_bulk.QUIET]
    assert row_names(bulk) == list(idle_and_bulk.BULK)


@pytest.mark.full
def test_the_failover_benchmark_kills_and_freezes_the_leader() -> None:
    assert row_names(run("failover", "--program=plain", "--kills=1")) == [
        "Plain, leader killed",
        "Plain, leader frozen",
    ]


@pytest.mark.full
def test_the_ctl_benchmark_measures_every_command() -> None:
    _, *rows = parse_table(run("ctl", "--keys=100", "--repetitions=1"))
    assert [name for name, _, ours in rows if ours] == list(ctl.CASES)
    assert {"put", "lock"} <= {name for name, etcdctl, _ in rows if etcdctl}


@pytest.mark.full
def test_the_rewind_benchmark_restores_every_key() -> None:
    assert "100 revisions, 100 keys" in run("rewind", "--revisions=100")


@pytest.mark.slow
def test_the_revisions_benchmark_measures_sizes_on_both_sides_of_the_apply_budget(tmp_path) -> None:
    output = run("revisions", "--program=plain", "--largest=300", "--changes=100", f"--json={tmp_path}/figures.json")
    assert row_names(output) == [f"{size} changes" for size in (10, 30, 100, 200, 300)]


@pytest.mark.full
def test_the_pauses_benchmark_measures_a_deleting_transaction() -> None:
    assert row_names(run("pauses", "--program=plain", "--scale=0.01", "--only=Txn")) == list(pauses.EVENTS)[1:2]


@pytest.mark.slow
def test_the_scale_benchmark_saves_its_six_rows_in_the_chosen_section(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(publishing, "PAGE", page := tmp_path / "page.md")
    page.write_text("<!-- other: begin --><!-- other: end -->")
    output = run(
        "scale", "--program=plain", "--connections=20", "--leases=300", "--seconds=0", "--save", "--section=other"
    )
    assert len(row_names(output)) == 6
    assert page.read_text() == f"<!-- other: begin -->\n\n{output}\n<!-- other: end -->"


@pytest.mark.full
def test_the_steady_load_is_measured_at_each_member() -> None:
    output = run("steady-load", "--program=plain", "--megabytes=2", "--turnovers=2", "--per-second=0")
    assert sum("CPU µs per update" in name for name in row_names(output)) == 3


@pytest.mark.full
def test_the_kubernetes_benchmark_measures_a_control_plane() -> None:
    if missing := missing_programs() or ApiServer.missing():
        pytest.skip(missing)
    cpu_seconds, peak_mib, seconds = (float(row[1]) for row in parse_table(run("kubernetes", "--program=plain"))[1:])
    assert 0 < cpu_seconds < 3 * seconds
    assert peak_mib > 30


@pytest.mark.full
def test_a_restore_is_measured() -> None:
    assert "longest write" in run("restore", "--program=plain", "--megabytes=2")
    assert "Longest write" in run("restore-leases", "--keys=300")


@pytest.mark.full
def test_the_capacity_scenario_ends_with_a_restored_member() -> None:
    output = run("capacity", "--build=plain", "--megabytes=4", "--per-second=50")
    assert row_names(output)[-1] == "Peak resident memory of the restored member, MiB"


@pytest.mark.full
def test_cold_updates_continues_with_the_store_of_an_earlier_run(tmp_path: Path) -> None:
    if not os.access(own_cgroup() or "", os.W_OK):
        pytest.skip("needs write access to a memory cgroup of version 1")
    options = ("cold-updates", "--program=plain", "--megabytes=4", f"--directory={tmp_path}/kept")
    assert "Fill, s" in row_names(run(*options, "--rounds=0"))
    names = row_names(run(*options, "--rounds=2", "--updates=50"))
    assert "Updates/s" in names
    assert "Fill, s" not in names


@pytest.mark.slow
def test_sustained_writes_reports_each_third_of_the_run(tmp_path: Path) -> None:
    size = ("--keys=100", "--minutes=3", "--interval-seconds=0.1")
    output = run("sustained-writes", "--program=plain", *size, f"--json={tmp_path}/figures.json")
    assert row_names(output) == [f"Plain, {third} third" for third in ("first", "middle", "last")]
