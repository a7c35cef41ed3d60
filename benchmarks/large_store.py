"""What a Kubernetes-shaped store of a given size costs.

The programs run one after another, on loopback, with default options except for the quota. Costs are the server's CPU
time, including the background work that a step causes, so a busy machine matters little. A run needs about six times
the store's size on disk. etcd needs `etcdutl` in its directory.
"""

from __future__ import annotations

import contextlib
import resource
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any, Final

import click

from benchmarks.dataset import MB, PREFIX, VALUES, Values, make_keys
from benchmarks.measure import settled_cpu_seconds
from benchmarks.options import programs_options, values_option
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison, parse_table, table, transposed
from dualmode import Client, EtcdError, Get, Key, Put
from dualmode.api import etcdserverpb as pb
from tests.harness import costs, processes
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.programs import label, member_command, snapshot_tool

_PODS: Final = PREFIX + b"pods/"
_OPERATIONS, _CLIENTS, _PAGE_KEYS, _PUTS_PER_TXN, _ATTEMPTS = 3000, 8, 500, 25, 10
_CATCH_UP_PUTS_PER_SECOND: Final = 100
_TIMEOUT_SECONDS: Final = 1800
_STOP_SECONDS: Final = 60
_MB_PER_MIB: Final = 2**20 / MB


def _connect(member: ClusterMember) -> Client:
    return Client(member.url, timeout=_TIMEOUT_SECONDS)


def _wait_for_revision(member: ClusterMember, revision: int) -> None:
    """Wait until the member serves reads of `revision` or later."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while member.running.is_alive and time.monotonic() < deadline:
        with contextlib.suppress(EtcdError), Client(member.url, timeout=2) as client:
            if client.get_prefix("nothing", serializable=True).revision >= revision:
                return
        time.sleep(0.2)
    raise click.ClickException(f"{member.name} does not serve requests\n{member.running.describe()}")


def _cpu_seconds(member: ClusterMember) -> float:
    return costs.cpu_seconds(member.running.pid)


def _settled_cpu_seconds(member: ClusterMember) -> float:
    return settled_cpu_seconds(member.running.pid)


def _in_parallel(member: ClusterMember, items: Sequence[Any], request: Callable[[Client, Random, Any], object]) -> None:
    """Call `request` for each item from several clients. It is retried, because it can time out on a busy machine."""

    def run_client(number: int) -> None:
        rng = Random(f"{len(items)} {number}")
        with _connect(member) as client:
            for item in items[number::_CLIENTS]:
                for attempts_left in reversed(range(_ATTEMPTS)):
                    try:
                        request(client, rng, item)
                        break
                    except EtcdError as error:
                        click.echo(f"  a request failed: {error}", err=True)
                        if not attempts_left:
                            raise

    with ThreadPoolExecutor(_CLIENTS) as pool:
        list(pool.map(run_client, range(_CLIENTS)))


def _write_all(member: ClusterMember, keys: list[bytes], values: Values) -> None:
    batches = [keys[start : start + _PUTS_PER_TXN] for start in range(0, len(keys), _PUTS_PER_TXN)]
    _in_parallel(
        member, batches, lambda client, rng, batch: client.transact(then=[Put(k, values.make(rng)) for k in batch])
    )


def _compare_and_swap(client: Client, key: bytes, value: bytes) -> None:
    client.transact([Key(key).version < 100], [Put(key, value)], [Get(key)])  # The comparison is always true.


def _compact(client: Client) -> None:
    request = pb.CompactionRequest(revision=client.status().revision, physical=True)
    client.call("/etcdserverpb.KV/Compact", request, pb.CompactionResponse)


@contextlib.contextmanager
def _steady_writes(member: ClusterMember, keys: list[bytes], values: Values) -> Iterator[list[float]]:
    """Write in the background, and yield the growing list of the writes' durations in seconds."""
    durations: list[float] = []
    is_done = threading.Event()

    def write() -> None:
        rng = Random(3)
        with _connect(member) as client:
            while not is_done.is_set():
                began = time.monotonic()
                try:
                    client.put(rng.choice(keys), values.make(rng))
                except EtcdError as error:
                    click.echo(f"  a write failed: {error}", err=True)
                durations.append(time.monotonic() - began)
                is_done.wait(1 / _CATCH_UP_PUTS_PER_SECOND - durations[-1])

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield durations
    finally:
        is_done.set()
        thread.join()


class _Run:
    """The measurements of one program."""

    def __init__(self, program: str, cluster: Cluster, megabytes: int, values: Values) -> None:
        self._program, self._cluster, self._values = program, cluster, values
        self._member = cluster.prepare("first", member_command(program))
        self._keys, self._rng = make_keys(megabytes * MB // values.mean_bytes), Random(2)
        self._figures: dict[str, float] = {}

    def measure(self, has_maintenance: bool, has_snapshot: bool) -> dict[str, float]:
        """Run the steps, and return their figures by row name."""
        self._start(self._member, state="new")
        with _connect(self._member) as client:
            self._fill(client)
            self._requests(client)
            if has_maintenance:
                self._maintenance(client, has_snapshot)
        self._cluster.stop(self._member.name)
        self._start(self._member)
        self._record("Restart as a single member, CPU s", _cpu_seconds(self._member))
        self._restart_in_cluster(self._add_learner())
        return self._figures

    def _start(self, member: ClusterMember, state: str = "existing") -> None:
        self._cluster.launch(member, self._cluster.initial_cluster(), state)
        _wait_for_revision(member, 1)

    def _record(self, name: str, figure: float) -> None:
        self._figures[name] = figure
        click.echo(f"  {name}: {figure:.4g}", err=True)

    @contextlib.contextmanager
    def _cost(self, name: str, scale: float = 1) -> Iterator[None]:
        """Record the member's CPU seconds for the block and the background work that it causes, times `scale`."""
        before = _settled_cpu_seconds(self._member)
        yield
        self._record(name, (_settled_cpu_seconds(self._member) - before) * scale)

    def _fill(self, client: Client) -> None:
        member, keys = self._member, self._keys
        with self._cost("Fill, CPU µs per key", 1e6 / len(keys)):
            _write_all(member, keys, self._values)
        rewritten = self._rng.sample(keys, len(keys) // 4)
        before = costs.written_bytes(member.running.pid)
        with self._cost("Rewrite a quarter, CPU µs per key", 1e6 / len(rewritten)):
            _write_all(member, rewritten, self._values)
        written = costs.written_bytes(member.running.pid) - before
        self._record("Rewrite a quarter, disk writes per byte", written / len(rewritten) / self._values.mean_bytes)
        with self._cost("Compact the rewritten quarter, CPU s"):
            began = time.monotonic()
            _compact(client)
            self._record("Compact the rewritten quarter, elapsed s", time.monotonic() - began)

    def _requests(self, client: Client) -> None:
        def for_random_keys(name: str, request: Callable[[Client, Random, bytes], object]) -> None:
            with self._cost(name, 1e6 / _OPERATIONS):
                _in_parallel(self._member, self._rng.sample(self._keys, _OPERATIONS), request)

        make = self._values.make
        for_random_keys("Get, CPU µs", lambda client, _, key: client.get(key))
        first_revision = client.status().revision + 1
        for_random_keys("Put, CPU µs", lambda client, rng, key: client.put(key, make(rng)))
        for_random_keys("Compare-and-swap, CPU µs", lambda client, rng, key: _compare_and_swap(client, key, make(rng)))
        with self._cost("Count pods, first time, CPU ms", 1e3):
            counted = client.count(_PODS)
        with self._cost("Count pods again, CPU ms", 1e3 / 10):
            for _ in range(10):
                client.count(_PODS)
        with self._cost("List pods in pages, CPU µs per key", 1e6 / counted):
            listed = sum(1 for _ in client.scan(_PODS, page_size=_PAGE_KEYS))
        if not listed == counted == (written := sum(key.startswith(_PODS) for key in self._keys)):
            raise click.ClickException(f"{written} pods were written, but {counted} counted and {listed} listed")
        with (
            self._cost("Watch from an old revision, CPU µs per event", 1e6 / (2 * _OPERATIONS)),
            client.watch(PREFIX, prefix=True, from_revision=first_revision, previous=True) as watch,
        ):
            for _ in range(2 * _OPERATIONS):
                watch.next(_TIMEOUT_SECONDS)
        self._record("Heap memory, MB", costs.heap_mib(self._member.running.pid) * _MB_PER_MIB)
        self._record("Peak resident memory, MB", costs.peak_mib(self._member.running.pid) * _MB_PER_MIB)

    def _maintenance(self, client: Client, has_snapshot: bool) -> None:
        with self._cost(f"Compact {2 * _OPERATIONS:,} revisions, CPU s"):
            _compact(client)
        self._record("Disk without WAL, MB", costs.disk_mib(self._member.directory, "wal") * _MB_PER_MIB)
        with self._cost("HashKV, CPU s"):
            client.call("/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest(), pb.HashKVResponse)
        if has_snapshot:
            self._save_and_restore(client)
        with self._cost("Defragment, CPU s"):
            client.defragment(_TIMEOUT_SECONDS)
        self._record("Disk after defragmenting, MB", costs.disk_mib(self._member.directory, "wal") * _MB_PER_MIB)

    def _save_and_restore(self, client: Client) -> None:
        snapshot, restored = self._cluster.directory / "snapshot.db", self._cluster.directory / "restored"
        with self._cost("Snapshot save, CPU s"):
            client.snapshot(snapshot)
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        restore = [*snapshot_tool(self._program), "snapshot", "restore", snapshot, "--data-dir", restored]
        subprocess.run(restore, check=True, capture_output=True)
        self._record("Snapshot restore, CPU s", sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before)
        shutil.rmtree(restored)
        snapshot.unlink()

    def _add_learner(self) -> ClusterMember:
        leader, learner = self._member, self._cluster.prepare("second", member_command(self._program))
        with _connect(leader) as client, _steady_writes(leader, self._keys, self._values) as durations:
            client.add_member(learner.peer_url, learner=True)
            began, before = time.monotonic(), _cpu_seconds(leader)
            self._cluster.launch(learner, self._cluster.initial_cluster())
            for _ in range(2):  # The second round covers the writes that were made during the first.
                _wait_for_revision(learner, client.status().revision)
            self._record("New member, elapsed s until it serves", time.monotonic() - began)
            self._record("New member, own CPU s", _cpu_seconds(learner))
            self._record("New member, peak resident MB", costs.peak_mib(learner.running.pid) * _MB_PER_MIB)
            self._record("New member, leader's CPU s", _cpu_seconds(leader) - before)
            self._record("New member, leader's peak resident MB", costs.peak_mib(leader.running.pid) * _MB_PER_MIB)
            self._record("New member, slowest write, s", max(durations))
        return learner

    def _restart_in_cluster(self, member: ClusterMember) -> None:
        peer = self._member
        _settled_cpu_seconds(peer)
        self._cluster.stop(member.name)
        before = _cpu_seconds(peer)  # A leader that redials its peer never settles.
        self._start(member)
        self._record("Restart in a cluster, own CPU s", _cpu_seconds(member))
        self._record("Restart in a cluster, peer's CPU s", _cpu_seconds(peer) - before)


def measure(
    program: str,
    megabytes: int,
    has_maintenance: bool,
    values: str = "noise",
    has_snapshot: bool = True,
) -> dict[str, float]:
    """Return the figures of one program by row name."""
    click.echo(label(program), err=True)
    processes.STOP_TIMEOUT_SECONDS = _STOP_SECONDS
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as root,
        Cluster(Path(root), (f"--quota-backend-bytes={32 << 30}",), has_relays=False) as cluster,
    ):
        return _Run(program, cluster, megabytes, VALUES[values]).measure(has_maintenance, has_snapshot)


@click.command()
@programs_options
@published
@values_option("noise")
@click.option("--megabytes", type=click.IntRange(50), default=1000, help="Total size of the live values.")
@click.option(
    "--maintenance/--no-maintenance",
    "has_maintenance",
    default=True,
    help="Measure a small compaction, HashKV, a snapshot's save and restore, and defragmentation.",
)
@click.option(
    "--snapshot/--no-snapshot",
    "has_snapshot",
    default=True,
    help="Include the snapshot in the maintenance. It needs the most time and disk space.",
)
def main(programs: list[str], values: str, megabytes: int, has_maintenance: bool, has_snapshot: bool) -> Measured:
    """Measure requests, maintenance and restarts with a large Kubernetes-shaped store."""
    for program in programs:
        if has_maintenance and has_snapshot and not shutil.which(tool := snapshot_tool(program)[0]):
            raise click.UsageError(f"{tool} is missing; it is needed to measure a snapshot restore")
    columns = {
        label(program): measure(program, megabytes, has_maintenance, values=values, has_snapshot=has_snapshot)
        for program in programs
    }
    return transposed(columns), f"{megabytes:,} MB of {values}; one run"


def render(rows: Rows) -> str:
    """Return the table."""
    return comparison("Measurement", rows)


#: The rows that docs/benchmarks.md shows. They include every operation at which etcd is clearly better.
_PUBLISHED_ROWS: Final = (
    "Rewrite a quarter, CPU µs per key",
    "Compact the rewritten quarter, CPU s",
    "Get, CPU µs",
    "Put, CPU µs",
    "Compare-and-swap, CPU µs",
    "Count pods, first time, CPU ms",
    "List pods in pages, CPU µs per key",
    "Watch from an old revision, CPU µs per event",
    "Peak resident memory, MB",
    "Disk without WAL, MB",
    "HashKV, CPU s",
    "Snapshot restore, CPU s",
    "Restart as a single member, CPU s",
    "Restart in a cluster, peer's CPU s",
    "New member, elapsed s until it serves",
)


def joined(section: str, result: str) -> str:
    """Return the published `section`, with the columns and the conditions of one store replaced by a run's `result`."""
    (head, *rows), conditions = parse_table(result), result.strip().splitlines()[-1]
    store = conditions.split("; ")[1]
    # For each store, the cells of each column by row name.
    stores: dict[str, dict[str, dict[str, str]]] = {}
    former_head, *former_rows = parse_table(section) or [[]]
    for index, title in enumerate(former_head[1:], 1):
        stores.setdefault(title.partition(": ")[0], {})[title] = {row[0]: row[index] for row in former_rows}
    titles = {1: head[1]} | {index: f"{head[index - 1]}, ratio" for index in range(3, len(head), 2)}
    stores[store] = {f"{store}: {title}": {row[0]: row[index] for row in rows} for index, title in titles.items()}
    columns = {title: cells for one in stores.values() for title, cells in one.items()}
    lines = [[name, *(cells.get(name, "") for cells in columns.values())] for name in _PUBLISHED_ROWS]
    # The columns name the stores, so stores that were measured alike share one caption.
    captions = {store: conditions.replace(f"; {store}", "")}
    for line in section.splitlines():
        if line.startswith("dualmode "):
            caption, _, names = line.partition(" Stores: ")
            captions = dict.fromkeys(names.removesuffix(".").split("; ") if names else stores, caption) | captions
    alike = {caption: [one for one in stores if captions[one] == caption] for caption in captions.values()}
    notes = [caption if len(alike) == 1 else f"{caption} Stores: {'; '.join(alike[caption])}." for caption in alike]
    return "\n\n".join([table([head[0], *columns], lines), *notes])
