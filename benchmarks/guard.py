"""`make guard`: detect performance regressions by comparing CPU time with a calibration loop.

The recorded values are in guard.json. The exit status is 1 if a workload is too slow, the store writes too much, or a
recipe makes too many requests.

Each workload runs several times and the lowest CPU time counts. It is divided by the time of a loop that does similar
work without dualmode, which cancels out the machine's speed. The two alternate, because a shared machine's speed
varies. The tolerance is wide: the guard catches extra passes over the data, not a few percent.
"""

from __future__ import annotations

import contextlib
import json
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final

import click

from benchmarks import contention, flush_writes, patterns, queue_writes, uncached_reads
from benchmarks.reference.loads import Load
from dualmode.api import etcdserverpb
from dualmode.http.interface import WHOLE_OR_STREAMED, Fields
from dualmode.http.native import ClientConnection, ServerConnection
from dualmode.http.options import Http2Options
from dualmode.member.kv.read_caches import ReadCaches
from dualmode.member.state.auth.caller import ANONYMOUS
from dualmode.member.state.kv import fast_path, ranges
from dualmode.member.state.kv.counts import CountIncompleteError
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.status import HEAD, OK_TRAILERS
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.harness.deployment import deployed
from tests.member.state.harness import ApplierHarness

RECORD: Final = Path(__file__).with_name("guard.json")
#: How many times its recorded cost a workload may take.
TOLERANCE: Final = 1.6
#: A cluster's cost includes the kernel's, which varies more between machines than the calibration loop shows.
CLUSTER_TOLERANCE: Final = 2.0
CLUSTER_ROUNDS: Final = 5
#: The disk's speed is not what is guarded, and a stalled machine must not cause an election.
CLUSTER_FLAGS: Final = ("--unsafe-no-fsync", "--heartbeat-interval=1000", "--election-timeout=5000")
REPETITIONS: Final = 7
#: How often a slow workload is measured again. Hardware threads of one core can slow each other for seconds.
RETRIES: Final = 3
#: A queue beside these megabytes of other values may write this much to disk for each job. That is about five times
#: a job's own rows, and one rewrite of the larger store exceeds it.
QUEUE_STORE_MEGABYTES: Final = (3, 30)
QUEUE_JOBS: Final = 8_000
QUEUE_BYTES_PER_JOB: Final = 1_000
#: The requests for each operation of `contention.py` with 30 contenders in one process, and the excess allowed for the
#: operations that are under way when it starts and ends.
RECIPE_REQUESTS: Final = {
    "transaction": 2,
    "counter": 2,
    "transfer": 4,
    "readers": 2.2,
    "lock": 6,
    "election": 6,
    "semaphore": 6,
    "read_write_lock": 6.4,
    "idle_queue": 6,
    "busy_queue": 4.2,
    "barrier": 2.1,
}
REQUESTS_TOLERANCE: Final = 1.2
CALLS: Final = 2_000
PUTS: Final = 10_000
PUTS_PER_BATCH: Final = 100
KEYS: Final = 5_000
RANGES: Final = 1_000
VALUE: Final = b"v" * 256

#: A context manager factory that sets up a workload and yields the function to measure.
Prepared = Callable[[], contextlib.AbstractContextManager[Callable[[], None]]]

REQUEST_HEAD: Final = Fields(
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/etcdserverpb.KV/Put"),
    (b":authority", b"127.0.0.1:2379"),
    (b"te", b"trailers"),
    (b"content-type", b"application/grpc"),
)


def span_key(number: int) -> bytes:
    """Return a numbered key. The keys sort by their numbers."""
    return b"span/%06d" % number


def in_loops(prepare: Prepared) -> float:
    """Return the best time of the work divided by the best time of the calibration loop."""
    samples = []
    for _ in range(REPETITIONS):
        with prepare() as work:
            samples.append((seconds_of(calibration), seconds_of(work)))
    return min(spent for _, spent in samples) / min(loop for loop, _ in samples)


def cluster_in_loops(names: Sequence[str]) -> dict[str, float]:
    """Measure loads of the reference deployment like `in_loops`, counting the CPU time of all three members.

    Every client sends one request and all wait for the last response, so batch sizes depend little on timing.
    """
    found = {}
    with (
        tempfile.TemporaryDirectory() as directory,
        deployed(["dualmode"] * 3, Path(directory), CLUSTER_FLAGS) as cluster,
    ):
        for name in names:
            with CLUSTER_GUARDED[name].connected(cluster) as run:
                samples = []
                for _ in range(REPETITIONS):
                    loop, before = seconds_of(calibration), cluster.cpu_seconds()
                    for _ in range(CLUSTER_ROUNDS):
                        run(0)
                    samples.append((loop, cluster.cpu_seconds() - before))
            found[name] = min(spent for _, spent in samples) / min(loop for loop, _ in samples)
    return found


def once_in_loops(measure: Callable[[str], float], name: str) -> float:
    """Return the CPU seconds that `measure` finds for `name`, in calibration loops.

    That takes seconds, so it runs once, and is compared with the typical loop rather than the best.
    """
    loops = [seconds_of(calibration) for _ in range(REPETITIONS)]
    seconds = measure(name)
    loops += [seconds_of(calibration) for _ in range(REPETITIONS)]
    return seconds / median(loops)


def pattern_seconds(name: str) -> float:
    """Return a member's CPU time for 1,000 operations of a guarded pattern at its larger size."""
    pattern = PATTERNS_GUARDED[name]
    return 1000 * patterns.measure("dualmode", pattern, patterns.PATTERNS[pattern][1])


def read_seconds(name: str) -> float:
    """Return a member's CPU time for a row of `uncached_reads`."""
    return dict(uncached_reads.measure("dualmode", uncached_reads.ROWS[name][0], [name]))[name]


def seconds_of(work: Callable[[], None]) -> float:
    """Return the CPU time that this thread spends in `work`."""
    began = time.thread_time()
    work()
    return time.thread_time() - began


def calibration() -> None:
    """Do the dictionary and byte operations that are typical of dualmode, without calling dualmode."""
    table: dict[bytes, int] = {}
    chunks: list[bytes] = []
    for number in range(60_000):
        key = number.to_bytes(4, "big")
        table[key] = table.get(key, 0) + 1
        chunks.append(key[1:] + key[:1])
        if len(chunks) == 100:
            b"".join(chunks)
            chunks.clear()


def _exchange_settings(server: ServerConnection, client: ClientConnection) -> None:
    for connection in (server, client):
        connection.start(0.0)
    for _ in range(3):
        server.receive(client.take_output() or b"\0\0\0\4\1\0\0\0\0", 0.0)
        client.receive(server.take_output() or b"\0\0\0\4\1\0\0\0\0", 0.0)


@contextlib.contextmanager
def unary_calls() -> Iterator[Callable[[], None]]:
    """Pass 2,000 Puts and their responses through a server's HTTP/2 connection, 10 per read."""
    server = ServerConnection(lambda head: 1 << 20)
    client = ClientConnection(Http2Options())
    _exchange_settings(server, client)
    body = frame(etcdserverpb.PutRequest(key=b"bench-01", value=VALUE).SerializeToString())
    response = frame(b"\x0a\x04\x08\x01\x18\x02")

    def run() -> None:
        for _ in range(CALLS // 10):
            for _ in range(10):
                client.open_stream(REQUEST_HEAD, body, end=True)
            events: Any = server.receive(client.take_output(), 0.0)
            for event in events:
                server.respond(event.stream_id, HEAD, response, OK_TRAILERS)
            client.receive(server.take_output(), 0.0)

    yield run


@contextlib.contextmanager
def forwarded_calls() -> Iterator[Callable[[], None]]:
    """Pass 2,000 calls through a proxy's two HTTP/2 connections, from the client to a member and back."""
    proxy_server, client = ServerConnection(lambda head: WHOLE_OR_STREAMED), ClientConnection(Http2Options())
    member, proxy_client = (
        ServerConnection(lambda head: 1 << 20),
        ClientConnection(Http2Options(gathers_responses=True)),
    )
    _exchange_settings(proxy_server, client)
    _exchange_settings(member, proxy_client)
    body, response = frame(bytes(300)), frame(b"\x0a\x04\x08\x01\x18\x02")

    def run() -> None:
        for _ in range(CALLS // 10):
            for _ in range(10):
                client.open_stream(REQUEST_HEAD, body, end=True)
            arrived: Any = proxy_server.receive(client.take_output(), 0.0)
            streams = {
                proxy_client.open_stream(REQUEST_HEAD, event.body, end=True): event.stream_id for event in arrived
            }
            received: Any = member.receive(proxy_client.take_output(), 0.0)
            for event in received:
                member.respond(event.stream_id, HEAD, response, OK_TRAILERS)
            responses: Any = proxy_client.receive(member.take_output(), 0.0)
            for event in responses:
                proxy_server.respond(streams[event.stream_id], HEAD, event.data, OK_TRAILERS)
            client.receive(proxy_server.take_output(), 0.0)

    yield run


@contextlib.contextmanager
def applied_puts() -> Iterator[Callable[[], None]]:
    """Apply 10,000 Puts of 1,000 keys to a store, in batches of 100."""
    puts = [etcdserverpb.PutRequest(key=span_key(number % 1000), value=VALUE) for number in range(1000)]
    with _store() as store:
        applier = ApplierHarness(store).applier

        def run() -> None:
            index = 0
            for _ in range(PUTS // PUTS_PER_BATCH):
                store.begin_batch()
                for _ in range(PUTS_PER_BATCH):
                    index += 1
                    applier.apply(puts[index % 1000], ANONYMOUS, index)
                store.end_batch(index, 1)

        yield run


def put(store: Store, numbers: Iterable[int]) -> None:
    """Put the numbered keys in one apply batch."""
    store.begin_batch()
    for number in numbers:
        store.put(span_key(number), VALUE)
    store.end_batch(store.applied_index + 1, 1)


@contextlib.contextmanager
def _store() -> Iterator[Store]:
    """Yield an empty temporary store."""
    with tempfile.TemporaryDirectory() as directory:
        backend = Backend.open(Path(directory) / "store")
        yield Store(backend)
        backend.close()


@contextlib.contextmanager
def _range_reader(has_undo_log: bool = True) -> Iterator[Callable[..., None]]:
    """Yield a function that runs ranges over 5,000 keys through the read caches, with a Put before every 20th.

    If `has_undo_log` is false, the undo log starts empty, so older revisions must be read from the history.
    """
    with _store() as store:
        rng = Random(1)
        kv = ReadCaches(store)

        def read(make_request: Callable[[Random, int], Any]) -> None:
            for number in range(RANGES):
                if number % 20 == 0:
                    put(store, [rng.randrange(KEYS)])
                request = make_request(rng, store.revision)
                while True:
                    try:
                        ranges.execute(store, request, b"", kv.counts, kv.records)
                        break
                    except ranges.ReadTooLargeError:
                        pass  # the records read so far stay cached, so the next attempt gets further
                    except CountIncompleteError as incomplete:
                        while not kv.counts.advance(incomplete):
                            pass

        put(store, range(KEYS))
        put(store, [rng.randrange(KEYS) for _ in range(RANGES)])
        if not has_undo_log:
            kv.past.forget(store.revision)
        yield read


@contextlib.contextmanager
def undo_log_pages() -> Iterator[Callable[[], None]]:
    """Read 100 keys from a random position, at one of the last 1,000 revisions."""

    def make_request(rng: Random, revision: int) -> Any:
        old_revision = revision - rng.randrange(RANGES)
        key = span_key(rng.randrange(KEYS - 100))
        return etcdserverpb.RangeRequest(key=key, range_end=b"\0", limit=100, revision=old_revision)

    with _range_reader() as read:
        yield lambda: read(make_request)


@contextlib.contextmanager
def history_pages() -> Iterator[Callable[[], None]]:
    """Read 100 keys from a random position, at a revision that the undo log does not cover."""

    def make_request(rng: Random, revision: int) -> Any:
        key = span_key(rng.randrange(KEYS - 100))
        return etcdserverpb.RangeRequest(key=key, range_end=b"\0", limit=100, revision=KEYS + rng.randrange(RANGES))

    with _range_reader(has_undo_log=False) as read:
        yield lambda: read(make_request)


@contextlib.contextmanager
def transactions_of_puts() -> Iterator[Callable[[], None]]:
    """Apply transactions of 50 random Puts, one per batch, while the read caches are maintained."""
    rng = Random(1)
    with _store() as store:
        ReadCaches(store)
        put(store, range(KEYS))

        def run() -> None:
            for _ in range(PUTS // 50):
                store.begin_batch()
                store.put_all([(span_key(number), VALUE) for number in rng.sample(range(KEYS), 50)])
                store.end_batch(store.applied_index + 1, 1)

        yield run


@contextlib.contextmanager
def counts() -> Iterator[Callable[[], None]]:
    """Count the keys in random intervals."""

    def make_request(rng: Random, revision: int) -> Any:
        low, high = sorted((rng.randrange(KEYS), rng.randrange(KEYS)))
        return etcdserverpb.RangeRequest(key=span_key(low), range_end=span_key(high + 1), count_only=True)

    with _range_reader() as read:
        yield lambda: read(make_request)


@contextlib.contextmanager
def oldest_keys() -> Iterator[Callable[[], None]]:
    """Find the least recently modified key at or after a random key."""
    order = {"sort_target": etcdserverpb.RangeRequest.MOD, "sort_order": etcdserverpb.RangeRequest.ASCEND, "limit": 1}

    def make_request(rng: Random, revision: int) -> Any:
        return etcdserverpb.RangeRequest(key=span_key(rng.randrange(KEYS)), range_end=b"\0", **order)

    with _range_reader() as read:
        yield lambda: read(make_request)


@contextlib.contextmanager
def transactions_of_reads() -> Iterator[Callable[[], None]]:
    """Parse, run and serialize transactions that read 50 random keys."""
    rng, get = Random(1), etcdserverpb.RangeRequest
    with _store() as store:
        put(store, range(KEYS))

        def run() -> None:
            for _ in range(RANGES):
                reads = [get(key=span_key(rng.randrange(KEYS))) for _ in range(50)]
                request = etcdserverpb.TxnRequest(
                    success=[etcdserverpb.RequestOp(request_range=read) for read in reads]
                )
                keys = fast_path.parse_gets(request.SerializeToString(), 128)
                assert keys is not None
                fast_path.gets_response(store.get_all(keys), store.revision, b"")

        yield run


@contextlib.contextmanager
def compacted_records() -> Iterator[Callable[[], None]]:
    """Compact a store whose keys have each been overwritten once, in random order."""
    with _store() as store:
        put(store, range(KEYS))
        put(store, Random(1).sample(range(KEYS), KEYS))

        def run() -> None:
            store.begin_batch()
            store.compact(store.revision)
            store.end_batch(store.applied_index + 1, 1)
            while not store.compaction_step(1000):
                pass

        yield run


GUARDED: Final[dict[str, Prepared]] = {
    "unary calls": unary_calls,
    "forwarded calls": forwarded_calls,
    "applied puts": applied_puts,
    "transactions of puts": transactions_of_puts,
    "pages at an older revision": undo_log_pages,
    "pages far behind": history_pages,
    "counts of any interval": counts,
    "oldest of any interval": oldest_keys,
    "transactions of reads": transactions_of_reads,
    "compacted records": compacted_records,
}


CLUSTER_GUARDED: Final = {
    "cluster: puts at a follower": Load("put", 50, "follower"),
    "cluster: ranges at a follower": Load("get", 50, "follower"),
    "cluster: keep-alives at a follower": Load("renew", 50, "follower"),
    "cluster: watched transactions": Load("update", 21, "all", watchers=6),
}

#: The keys of `patterns.PATTERNS`, by the names of their baselines.
PATTERNS_GUARDED: Final = {name.format(size): name for name, (_, size) in patterns.PATTERNS.items()}
#: The reads after a restart that are slowest beside etcd. Each list includes a count.
READS_GUARDED: Final = ("Past list, 20 versions", "Past list, 10 deleted keys each")


def measured(names: Sequence[str]) -> dict[str, float]:
    """Return the CPU time of each named workload in calibration loops."""
    found = {name: in_loops(GUARDED[name]) for name in names if name in GUARDED}
    found |= {name: once_in_loops(pattern_seconds, name) for name in names if name in PATTERNS_GUARDED}
    found |= {name: once_in_loops(read_seconds, name) for name in names if name in READS_GUARDED}
    in_cluster = [name for name in names if name in CLUSTER_GUARDED]
    return found | cluster_in_loops(in_cluster) if in_cluster else found


def check_queue_writes() -> bool:
    """Print the disk writes of each queue in stores of two sizes, and return whether they are within the limit."""
    found = {
        f"{name} beside {megabytes} MB": queue_writes.bytes_per_job(queue, megabytes, QUEUE_JOBS)
        for name, queue in queue_writes.QUEUES.items()
        for megabytes in QUEUE_STORE_MEGABYTES
    }
    for name, written in found.items():
        result = "ok" if written <= QUEUE_BYTES_PER_JOB else "TOO MANY"
        click.echo(f"{name}: {written:.0f} bytes per job, allowed {QUEUE_BYTES_PER_JOB}: {result}")
    return max(found.values()) <= QUEUE_BYTES_PER_JOB


def check_flush_writes() -> bool:
    """Print the disk writes of scattered updates on each engine, and return whether they are within their limits."""
    is_ok = True
    for name, updates in flush_writes.UPDATES.items():
        written = flush_writes.bytes_per_byte(updates)
        is_ok &= written <= updates.allowed
        result = "ok" if written <= updates.allowed else "TOO MANY"
        click.echo(f"{name}: {written:.1f} bytes per byte, allowed {updates.allowed}: {result}")
    return is_ok


def check_recipe_requests() -> bool:
    """Print the requests of each recipe under contention, and return whether they are within their limits."""
    is_ok = True
    for scenario, recorded in RECIPE_REQUESTS.items():
        found, allowed = contention.measure(scenario, 30, 1, 3.0).requests, recorded * REQUESTS_TOLERANCE
        is_ok &= found <= allowed
        result = "ok" if found <= allowed else "TOO MANY"
        click.echo(f"{scenario}: {found:.2f} requests per operation, allowed {allowed:.2f}: {result}")
    return is_ok


@click.command()
@click.option("--record", is_flag=True, help="Record the current measurements as the baseline.")
def main(record: bool) -> None:
    """Compare the CPU cost of the hot path, a three-member cluster and the patterns with the recorded values."""
    now = measured([*GUARDED, *CLUSTER_GUARDED, *PATTERNS_GUARDED, *READS_GUARDED])
    if record:
        RECORD.write_text(json.dumps({name: round(ratio, 2) for name, ratio in now.items()}, indent=1) + "\n")
    recorded = json.loads(RECORD.read_text())
    limit = {name: recorded[name] * (TOLERANCE if name in GUARDED else CLUSTER_TOLERANCE) for name in now}
    for _ in range(RETRIES):
        slower = [name for name, ratio in now.items() if ratio > limit[name]]
        if not slower:
            break
        now |= {name: min(ratio, now[name]) for name, ratio in measured(slower).items()}
    is_slower = False
    for name, ratio in now.items():
        allowed = limit[name]
        result = "ok" if ratio <= allowed else "SLOWER"
        is_slower |= ratio > allowed
        click.echo(
            f"{name}: {ratio:.2f} calibration loops, recorded {recorded[name]:.2f}, allowed {allowed:.2f}: {result}"
        )
    if not all([check_queue_writes(), check_flush_writes(), check_recipe_requests()]) or is_slower:
        raise SystemExit(1)
