"""What SQLite costs compared with RocksDB, in the steps of `large_store.py` on the plain build."""

from __future__ import annotations

from typing import Final

import click

from benchmarks import large_store
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison, transposed

_SHOWN_ROWS: Final = (
    "Get, CPU µs",
    "Put, CPU µs",
    "List pods in pages, CPU µs per key",
    "Fill, CPU µs per key",
    "Rewrite a quarter, disk writes per byte",
    "Restart as a single member, CPU s",
    "New member, own CPU s",
    "Peak resident memory, MB",
    "Disk without WAL, MB",
)


@click.command()
@published
@click.option("--megabytes", type=click.IntRange(20), default=1000, help="Total size of the live values.")
def main(megabytes: int) -> Measured:
    """Compare the two storage engines on a Kubernetes-shaped store."""
    columns = {
        name: large_store.measure("plain", megabytes, True, [f"--storage-engine={name.lower()}"])
        for name in ("RocksDB", "SQLite")
    }
    return transposed(columns), f"plain build; one member without TLS; {megabytes:,} MB of values; one run"


def render(rows: Rows) -> str:
    """Return the table."""
    return comparison("Measurement", {name: rows[name] for name in _SHOWN_ROWS})
