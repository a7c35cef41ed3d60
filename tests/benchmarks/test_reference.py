"""The reference benchmark: its client, its table, and a short run of every load against a real cluster."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import hpack
import pytest
from click.testing import CliRunner

from benchmarks.reference import leases, proxy
from benchmarks.reference.__main__ import PAGE
from benchmarks.reference.deployment import deployed
from benchmarks.reference.grpc_go import GoLikeConnection
from benchmarks.reference.loads import LOADS
from benchmarks.reference.table import markdown, with_table
from dualmode.api import etcdserverpb as pb


def test_header_blocks_stay_valid_while_the_table_evicts() -> None:
    connection, decoder = GoLikeConnection("localhost:1"), hpack.Decoder()
    for number in range(500):
        method = "KV/Put" if number % 7 else "KV/Range"
        connection.output.clear()
        connection.call(method, pb.PutRequest())
        fields = dict(decoder.decode(bytes(connection.output[9 : 9 + int.from_bytes(connection.output[:3])])))
        assert (fields[":path"], fields[":authority"]) == (f"/etcdserverpb.{method}", "localhost:1")
        assert fields["grpc-timeout"].startswith("59999")


def test_the_table_has_one_ratio_per_build_and_fits_the_page() -> None:
    loads = {"Put": {"etcd": 1000.0, "compiled": 500.0, "dualmode": 2000.0}}
    table = markdown(loads, {"Memory": {"etcd": 9.0, "compiled": 3.0, "dualmode": 4.5}})
    assert table.splitlines()[2:] == [
        "| Put | 1,000 | 500 | 2.00 | 2,000 | 0.50 |",
        "| **Median** |  |  | **2.00** |  | **0.50** |",
        "| Memory | 9.0 | 3.0 | 3.00 | 4.5 | 2.00 |",
    ]
    page = PAGE.read_text()
    assert all(f"| {load.name} |" in page for load in LOADS)
    assert with_table(with_table(page, "old"), table) == with_table(page, table) != page


@pytest.mark.slow
def test_every_load_runs_and_leases_survive_a_leader_kill(tmp_path: Path) -> None:
    with deployed(["dualmode"] * 3, tmp_path, ("--election-timeout=3000",)) as cluster:
        for load in LOADS:
            small = replace(load, clients=min(load.clients, 3), watchers=min(load.watchers, 3), per_second=0)
            with small.connected(cluster) as run:
                assert run(0) == small.clients
        # The TTL is long, so that the result does not depend on the machine's speed.
        assert asyncio.run(
            leases.run(cluster, leases=600, clients=3, ttl=600, seconds=0, storm_size=9, settle_seconds=0)
        )


@pytest.mark.slow
def test_the_proxy_benchmark_measures_every_load() -> None:
    result = CliRunner().invoke(proxy.main, ["--plain", "--seconds=0.05", "--repetitions=1"], catch_exceptions=False)
    rows = [line.split(" | ") for line in result.output.splitlines()[2:]]
    assert [row[0] for row in rows] == [f"| {load.name}" for load in proxy.LOADS]
    assert all(float(row[3]) > 0 for row in rows)
