"""Measure one member with very many connections, leases and keys, for etcd and dualmode.

    python -m benchmarks.scale [--connections 10000] [--leases 1000000] [--keys 10000000]

Each size is also measured at 10%, which reveals superlinear costs. Every measurement uses a new member.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import click
import grpc

from benchmarks import report
from benchmarks.backups import START_SECONDS
from benchmarks.cases import OTHER_FILES
from benchmarks.h2load import LoadFailedError
from benchmarks.http2_client import StreamEndedError
from benchmarks.scale import connections, keys, leases
from benchmarks.targets import PROGRAMS_OPTION, Target, open_files, started
from benchmarks.workloads import ONE
from tests.interop import processes
from tests.interop.processes import ServerFailedError

Part = Callable[[Target, int, float], Iterator[tuple[str, float]]]
#: The results by row name, program and size.
Table = dict[str, dict[str, dict[int, float]]]

SECONDS: Final = 1.0
#: The errors of a member that cannot handle a size. The remaining measurements still run.
FAILURES: Final = (LoadFailedError, StreamEndedError, ServerFailedError, grpc.RpcError, OSError)


def measure(part: Part, program: str, size: int, seconds: float = SECONDS) -> Iterator[tuple[str, float]]:
    """Measure one part on a new member, yielding (row name, value) pairs."""
    with tempfile.TemporaryDirectory(prefix="scale-") as folder, started(program, "scale", ONE, Path(folder)) as target:
        yield from part(target, size, seconds)


def markdown(table: Table, programs: Sequence[str]) -> Iterator[str]:
    yield f"| | {' | '.join(programs)} |"
    yield f"| --- |{' ---: |' * len(programs)}"
    for row, figures in table.items():
        sizes = sorted({size for found in figures.values() for size in found})
        cells = ("; ".join(shown(figures.get(program, {}).get(size)) for size in sizes) for program in programs)
        yield f"| {row} | {' | '.join(cells)} |"


def shown(value: float | None) -> str:
    """Format a count exactly, and a measurement with at least three digits."""
    if value is None:
        return "failed"
    return f"{value:,}" if isinstance(value, int) else f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


@click.command()
@click.option("--connections", "connection_count", default=10_000, show_default=True, help="0 skips this measurement.")
@click.option("--leases", "lease_count", default=1_000_000, show_default=True, help="0 skips this measurement.")
@click.option("--keys", "key_count", default=10_000_000, show_default=True, help="0 skips this measurement.")
@PROGRAMS_OPTION
def main(connection_count: int, lease_count: int, key_count: int, programs: tuple[str, ...]) -> None:
    """Measure each program at scale and print a Markdown table."""
    processes.READY_TIMEOUT_SECONDS = START_SECONDS
    possible = max(open_files() - OTHER_FILES - connections.SHAPE.connections, 0)
    if connection_count > possible:
        print(f"{possible:,} connections because of the open file limit", file=sys.stderr)
    parts: dict[Part, int] = {
        connections.measure: min(connection_count, possible),
        leases.measure: lease_count,
        keys.measure: key_count,
    }
    table: Table = {}
    has_failed = False
    for part, whole in parts.items():
        for program in programs:
            for size in filter(None, (whole // 10, whole)):
                try:
                    for row, value in measure(part, program, size):
                        print(f"{program}: {row}: {shown(value)}", file=sys.stderr, flush=True)
                        table.setdefault(row, {}).setdefault(program, {})[size] = value
                except FAILURES as error:
                    has_failed = True
                    print(f"{program} failed at {size:,}: {error}", file=sys.stderr, flush=True)
    click.echo("\n".join(markdown(table, programs)))
    report.keep("-scale", table)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
