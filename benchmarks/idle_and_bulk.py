"""The CPU time at both ends of the range of loads: a nearly idle cluster, and transactions of many puts.

The quiet rows use the reference deployment. Each bulk row uses a new member without TLS, and one client that writes
keys in ascending order, as an import does. Every program gets the same number of transactions, so their stores grow
alike.
"""

from __future__ import annotations

import contextlib
import itertools
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

import click

from benchmarks.load.go_client import LOAD_OPTION, find_generator
from benchmarks.load.result import LoadFailedError, Result
from benchmarks.load.session import READY, Script, Session
from benchmarks.measure import Sampler, cpu_microseconds, measure_in_turn
from benchmarks.options import ONLY_OPTION, REPETITIONS_OPTION, programs_options, selected
from benchmarks.publishing import Measured, published
from benchmarks.real_use import END, PREFIX
from benchmarks.reference import cpu
from benchmarks.reference.loads import Load
from benchmarks.tables import Row, Rows, comparison
from benchmarks.workloads import logged_in
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import Deployment, put_all, started
from tests.harness.grpc_client import connect
from tests.harness.programs import label

#: The keys that are overwritten in turn. They are more than a member caches.
_EXISTING_KEYS: Final = 100_000
#: etcd commits its store this long after a write at the latest.
_COMMIT_SECONDS: Final = 0.1
_SYNC_MS: Final = 2.0


def _key(number: int) -> bytes:
    return PREFIX + b"settings/%09d" % number


@dataclass(frozen=True, slots=True)
class Bulk:
    """A row of transactions with many puts."""

    puts: int = 128
    value_bytes: int = 100
    #: The number of transactions for each of `--seconds`.
    count: int = 300
    overwrites: bool = False
    #: Whether each put has a comparison of its key.
    compares: bool = False
    #: Whether each put and its comparison are a nested transaction, which reads the key if it exists.
    nests: bool = False
    watchers: int = 0
    has_authentication: bool = False

    def _script(self, existing_keys: int) -> Script:
        rng = Random(0)
        numbers = itertools.cycle(range(existing_keys)) if self.overwrites else itertools.count()
        while True:
            yield READY
            request = pb.TxnRequest()
            for key in map(_key, itertools.islice(numbers, self.puts)):
                own = request.success.add().request_txn if self.nests else request
                put = own.success.add().request_put
                put.key, put.value = key, rng.randbytes(self.value_bytes)
                if self.compares:
                    own.compare.add(key=key, target=pb.Compare.MOD, mod_revision=0)
                if self.nests:
                    own.failure.add().request_range.key = key
            if not pb.TxnResponse.FromString((yield "KV/Txn", request)).succeeded:
                raise LoadFailedError("a transaction found a key that nothing has created")

    @contextlib.contextmanager
    def sampler(self, deployment: Deployment, existing_keys: int) -> Iterator[Sampler]:
        """Prepare an empty member, and yield a function that measures its CPU microseconds per put."""
        member = deployment.members[0]
        if self.overwrites:
            with connect(member) as client:
                put_all(client, list(map(_key, range(existing_keys))), Random(1).randbytes(self.value_bytes))
        with (
            logged_in(member) if self.has_authentication else contextlib.nullcontext("") as token,
            Session([member.target], lambda: self._script(existing_keys), token=token) as session,
        ):
            watch = pb.WatchCreateRequest(key=PREFIX, range_end=END)
            session.watch([[watch]] * self.watchers, self.watchers * self.puts)

            def run(seconds: float) -> Result:
                result = session.run(lambda: session.started >= self.count * seconds)
                time.sleep(_COMMIT_SECONDS)
                return result

            yield lambda seconds: cpu_microseconds(deployment.cpu_seconds, lambda: run(seconds)) / self.puts


QUIET: Final = {
    "Kubernetes-style Txn at 20/s, CPU µs": Load("update", 3, "all", watchers=3, per_second=20),
    "Kubernetes-style Txn at 200/s, CPU µs": Load("update", 3, "all", watchers=3, per_second=200),
}
BULK: Final = {
    "128 new keys": Bulk(),
    "128 existing keys": Bulk(overwrites=True),
    "128 new keys, each compared": Bulk(compares=True),
    "128 new keys, each compared, authentication": Bulk(compares=True, has_authentication=True),
    "100 new keys, each in a nested Txn": Bulk(puts=100, count=100, compares=True, nests=True),
    "128 new keys, 3 watchers": Bulk(watchers=3),
    "128 new keys of 4 KiB": Bulk(value_bytes=4096, count=50),
    "16 new keys": Bulk(puts=16, count=1000),
}


def _measure_bulk(bulk: Bulk, programs: list[str], seconds: float, repetitions: int, existing_keys: int) -> Row:
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as stack:
        samplers = {}
        for number, program in enumerate(programs):
            deployment = stack.enter_context(started([program], Path(root, str(number))))
            samplers[label(program)] = stack.enter_context(bulk.sampler(deployment, existing_keys))
        return measure_in_turn(samplers, seconds, repetitions)


@click.command()
@programs_options
@published
@LOAD_OPTION
@ONLY_OPTION
@click.option(
    "--seconds", default=2.0, help="Duration of each sample. It scales the bulk rows' number of transactions."
)
@REPETITIONS_OPTION
@click.option("--keys", type=click.IntRange(128), default=_EXISTING_KEYS, help="Existing keys that are overwritten.")
def main(
    programs: list[str], generator: str | None, only: tuple[str, ...], seconds: float, repetitions: int, keys: int
) -> Measured:
    """Measure the CPU time of a nearly idle cluster, and of transactions with many puts."""
    names = selected([cpu.IDLE, *QUIET, *BULK], only)
    quiet: Rows = {}
    go_program = find_generator(generator)
    if any(name not in BULK for name in names):
        loads = {name: load for name, load in QUIET.items() if name in names}
        # A light load has few operations in a sample, so it gets more samples.
        run = cpu.measure_clusters(programs, loads, seconds, 2 * repetitions - 1, go_program, _SYNC_MS)
        quiet = {cpu.IDLE: run["others"][cpu.IDLE], **run["loads"]}
    bulk: Rows = {}
    for name in filter(BULK.__contains__, names):
        click.echo(name, err=True)
        bulk[name] = _measure_bulk(BULK[name], programs, seconds, repetitions, keys)
    source = "etcd's Go client" if go_program else "the Python generator"
    return {
        "quiet": quiet,
        "bulk": bulk,
    }, f"three members with load from {source} and syncs of {_SYNC_MS:g} ms; one run"


def render(figures: dict[str, Rows]) -> str:
    """Return a table for the quiet cluster, and one for the bulk writes."""
    titles = {"quiet": "Three members", "bulk": "One member, CPU µs per put in a Txn of"}
    return "\n\n".join(comparison(titles[part], rows) for part, rows in figures.items() if rows)
