"""The cost of one change in revisions of 10 to 100,000 changes, on one member.

A consumer drains a queue. In each round it deletes a batch of keys in one revision, receives their events with the
previous values, and reads the first page, which includes the count. A second watch is on a prefix that never changes.
The cost is the member's CPU time, so a busy machine matters little.
It should never double from one size to the next.
"""

from __future__ import annotations

import tempfile
from itertools import pairwise
from pathlib import Path
from typing import Final

import click

from benchmarks.options import programs_options
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison, transposed
from dualmode import Client, Put
from dualmode.api import etcdserverpb as pb
from tests.harness.cluster import Cluster
from tests.harness.costs import cpu_seconds
from tests.harness.programs import FLAGS, label, member_command

#: 200 and 300 are on either side of the budget of an apply batch.
SIZES: Final = (10, 30, 100, 200, 300, 1000, 3000, 10_000, 30_000, 100_000)
_PREFIX: Final = b"queue/"
_PUTS_PER_TXN, _PAGE_KEYS, _VALUE_BYTES, _MAX_ROUNDS = 100, 100, 100, 100
_TIMEOUT_SECONDS: Final = 300


def _key(number: int) -> bytes:
    return b"%b%08d" % (_PREFIX, number)


def _drain(client: Client, pid: int, rounds: dict[int, int], backlog: int) -> dict[str, float]:
    """Fill the queue and drain all but `backlog` keys. Return the CPU µs per change for each size in `rounds`."""
    total, deleted, figures = backlog + sum(size * count for size, count in rounds.items()), 0, {}
    for start in range(0, total, _PUTS_PER_TXN):
        numbers = range(start, min(start + _PUTS_PER_TXN, total))
        client.transact(then=[Put(_key(number), bytes(_VALUE_BYTES)) for number in numbers])
    client.count(_PREFIX)
    page = pb.RangeRequest(key=_PREFIX, range_end=_key(total), limit=_PAGE_KEYS)
    with client.watch(_PREFIX, prefix=True, previous=True) as watch, client.watch("other/", prefix=True):
        for size, count in rounds.items():
            before = cpu_seconds(pid)
            for _ in range(count):
                deleted += size
                deletion = pb.DeleteRangeRequest(key=_PREFIX, range_end=_key(deleted))
                client.call("/etcdserverpb.KV/DeleteRange", deletion, pb.DeleteRangeResponse)
                events = [watch.next(_TIMEOUT_SECONDS) for _ in range(size)]
                left = client.call("/etcdserverpb.KV/Range", page, pb.RangeResponse).count
                if (left, events[-1].key) != (total - deleted, _key(deleted - 1)):
                    raise click.ClickException(f"the count or the events are wrong after deleting {size} keys")
            figures[f"{size:,} changes"] = (cpu_seconds(pid) - before) * 1e6 / (size * count)
    return figures


@click.command()
@programs_options
@published
@click.option("--largest", type=click.IntRange(SIZES[1]), default=SIZES[-1], help="Changes in the largest revision.")
@click.option("--changes", default=10_000, help="Changes to measure for each size, and keys that stay in the queue.")
def main(programs: list[str], largest: int, changes: int) -> Measured:
    """Measure the CPU time per change in revisions of growing size, beside pages, counts and watches."""
    rounds = {size: min(max(changes // size, 1), _MAX_ROUNDS) for size in SIZES if size <= largest}
    columns = {}
    for program in programs:
        with (
            tempfile.TemporaryDirectory(prefix="bench-") as root,
            Cluster(Path(root), FLAGS, has_relays=False) as cluster,
        ):
            cluster.start_new({"only": member_command(program)})
            member = cluster.members["only"]
            with Client(member.url, timeout=_TIMEOUT_SECONDS) as client:
                columns[label(program)] = _drain(client, member.running.pid, rounds, changes)
    return transposed(columns), "one member without TLS; one run"


def render(rows: Rows) -> str:
    """Return the table, and each program's largest factor between the costs of two consecutive sizes."""
    steps = [
        f"{program} {max(larger[program] / smaller[program] for smaller, larger in pairwise(rows.values())):.2f}"
        for program in next(iter(rows.values()))
    ]
    return f"{comparison('CPU µs per change', rows)}\n\nLargest factor from one size to the next: {', '.join(steps)}."
