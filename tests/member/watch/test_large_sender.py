"""Large revisions are streamed in bounded memory, in order, and leave nothing behind."""

import gc
import shutil
import tracemalloc
from types import SimpleNamespace

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.watch.hub import WatchHub
from dualmode.member.watch.large_sender import MAX_COMPACTED_VIEWS
from dualmode.member.watch.watcher import WatchBounds
from dualmode.runtime.memory_budget import Account, MemoryBudget
from dualmode.storage.backend import Backend
from dualmode.storage.layout import BLOB_BYTES
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.changes import LargeCommit
from dualmode.storage.mvcc.store import Store
from tests.budgets import small_budget
from tests.member.watch.fakes import FakeStream, WatchHarness

KEYS = [b"k%03d" % number for number in range(100)]
SMALL = WatchBounds(unsent_bytes=500, large_slice_changes=8, large_chunk_bytes=200, large_cache_bytes=1000)


def write_large(watches, value=b"v" * 20):
    commit = watches.history.write(*[(key, value) for key in KEYS])
    watches.hub.publish([LargeCommit(commit.revision, KEYS[0], KEYS[-1] + b"\0")])


def stalled_in_a_large_revision(watches, account=None):
    client, stream = watches.open()
    stream.account = account
    watches.create(stream, key=b"k", range_end=b"l")
    client.take_responses()
    client.is_stalled = True
    write_large(watches)
    watches.catch_up()
    return client, stream


class CountingStream(FakeStream):
    """A client that keeps only the number of bytes."""

    received_bytes = 0

    def send_part(self, part, left_bytes):
        self.received_bytes += len(part)

    def send_now(self, message):
        self.received_bytes += len(message)


@pytest.mark.parametrize("fragment", [False, True])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_the_previous_values_of_a_deletion_are_never_in_memory_together(store, is_resumed, fragment):
    """The revision has few changes, and only its 10 MB of previous values make it large."""
    store.begin_batch()
    for key in KEYS:
        store.put(key, bytes(100_000))
    store.end_batch(1, 1)
    bounds = WatchBounds(large_revision_bytes=300_000, large_cache_bytes=300_000)
    hub, client = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=float, bounds=bounds), CountingStream()
    request = pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True, fragment=fragment)
    request.start_revision = store.revision + 1
    if not is_resumed:
        hub.create(hub.open_stream(client), request, 0.0)
    staged = store.stage(ApplyBudget())
    for _ in staged.delete_range(b"k", b"l"):
        staged.flush()
    tracemalloc.start()
    try:
        hub.publish(store.publish(staged, 2, 1))
        if is_resumed:
            hub.create(hub.open_stream(client), request, 0.0)
        while hub.has_catching_up:
            hub.catch_up()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert 10_000_000 < client.received_bytes < 10_010_000
    assert peak_bytes < 2_000_000


def test_writes_and_a_compaction_that_overtake_a_large_revision_take_nothing_from_its_watcher(store):
    def apply(write):
        store.begin_batch()
        write()
        hub.publish(store.end_batch(store.applied_index + 1, 1))

    hub, client = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=float, bounds=SMALL), FakeStream()
    apply(lambda: [store.put(key, key) for key in KEYS])
    hub.create(hub.open_stream(client), pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True), 0.0)
    staged = store.stage(ApplyBudget())
    for _ in staged.delete_range(b"k", b"l"):
        staged.flush()
    hub.publish(store.publish(staged, 2, 1))
    hub.tick(1.0)
    for _ in range(3):
        apply(lambda: store.put(b"k", b"later"))
    apply(lambda: store.compact(store.revision))
    while not store.compaction_step(1000):
        pass
    hub.tick(2.0)
    while hub.has_catching_up:
        hub.catch_up()
    _, deleted, *later = client.take_responses()
    assert [event.prev_kv.value for event in deleted.events] == KEYS
    assert [response.events[0].kv.version for response in later] == [1, 2, 3]


@pytest.mark.parametrize("key", [KEYS[0], KEYS[50], KEYS[-1]])
def test_a_large_revision_reaches_a_watcher_of_a_single_key(key):
    watches = WatchHarness(bounds=SMALL)
    client, stream = watches.open()
    watches.create(stream, key=key)
    write_large(watches)
    watches.catch_up()
    assert [event.kv.key for response in client.take_responses() for event in response.events] == [key]


def test_a_client_that_does_not_read_holds_little_and_delays_no_other():
    watches = WatchHarness(bounds=SMALL)
    other, stream = watches.open()
    watches.create(stream, key=b"k", range_end=b"l")
    client, stream = stalled_in_a_large_revision(watches)
    for _ in range(100):
        watches.put(b"k")
    watches.hub.tick(1000.0)
    assert client.peak_unsent_bytes + stream.output.unsent_bytes < 1500
    assert sum(len(response.events) for response in other.take_responses()) == 200
    client.drain()
    watches.catch_up()
    revisions = [event.kv.mod_revision for response in client.take_responses() for event in response.events]
    assert revisions == [2] * 100 + list(range(3, 103))


def test_a_stream_that_does_not_read_a_compacted_revision_is_ended():
    watches = WatchHarness(bounds=SMALL)
    client, _ = stalled_in_a_large_revision(watches)
    watches.history.compacted = 2
    watches.hub.tick(100.0)
    watches.hub.tick(159.0)
    assert client.error is None
    watches.hub.tick(160.0)
    assert client.error.code is Code.UNAVAILABLE
    assert "revision 2 was compacted" in client.error.message
    assert not watches.history.open_views


@pytest.mark.parametrize(
    ("limit_mib", "compacts_each", "count"),
    [(0, True, MAX_COMPACTED_VIEWS), (512, True, 4), (256, True, 2), (256, False, MAX_COMPACTED_VIEWS)],
)
def test_only_the_newest_compacted_revisions_stay_open(limit_mib, compacts_each, count):
    watches, account = WatchHarness(bounds=SMALL), Account(MemoryBudget(limit_mib << 20), "a:1")
    clients = []
    for number in range(count + 2):
        clients.append(stalled_in_a_large_revision(watches, account)[0])
        if compacts_each or number == count + 1:
            watches.history.compacted = watches.history.revision
            watches.hub.tick(float(number))
    assert [client.error is not None for client in clients] == [True] * 2 + [False] * count


def member_garbage():
    """Return the objects of a member that only the collector frees.

    Other garbage does not count, because the finalizers and threads of earlier tests can create it at any time.
    """
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        return [one for one in gc.garbage if type(one).__module__.startswith(("dualmode.member", "dualmode.storage"))]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.mark.parametrize("steps", [0, 3, 100])
def test_a_stream_that_closes_during_a_large_revision_is_freed_without_the_collector(steps):
    watches, budget = WatchHarness(bounds=SMALL), small_budget(100_000)
    account, client = Account(budget, "a:1"), FakeStream()
    client.is_stalled = True
    gc.collect()
    gc.disable()
    try:
        stream = watches.hub.open_stream(client)
        stream.account = account
        watches.create(stream, key=b"k", range_end=b"l")
        write_large(watches)
        watches.put(b"k")
        assert budget.responses.used_bytes > 0
        for _ in range(steps):
            watches.hub.catch_up()
        watches.hub.close_stream(stream)
        del stream
        assert member_garbage() == []
    finally:
        gc.enable()
    assert (budget.responses.used_bytes, budget.standing.used_bytes) == (0, 0)
    assert not watches.history.open_views
    assert not watches.hub.has_catching_up


@pytest.mark.parametrize("start_revision", [0, 2])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_live_or_compacted_watch_is_refunded_when_its_id_is_released(start_revision, is_cancelled):
    watches, budget = WatchHarness(), small_budget(100_000)
    for _ in range(3):
        watches.put(b"a")
    watches.history.compacted = 3
    _, stream = watches.open()
    stream.account = Account(budget, "a:1")
    watches.create(stream, key=b"a", start_revision=start_revision)
    assert budget.standing.used_bytes > 0
    watches.hub.cancel(stream, 0) if is_cancelled else watches.hub.close_stream(stream)
    assert budget.standing.used_bytes == 0


def test_no_view_stays_open_when_catching_up_stops_inside_a_large_revision():
    watches = WatchHarness(bounds=WatchBounds(large_revision_changes=10, large_slice_changes=8))
    write_large(watches)
    watches.create(watches.open()[1], key=b"k", range_end=b"l", start_revision=2)
    for _ in range(3):
        watches.hub.catch_up()
    assert watches.history.open_views
    watches.hub.stop_catching_up()
    assert not watches.history.open_views


def fill_and_delete(store):
    """Put `KEYS` into blob files, which RocksDB opens only when they are read. Return their staged deletion."""
    for index, key in enumerate(KEYS, 1):
        store.begin_batch()
        store.put(key, bytes(BLOB_BYTES))
        store.end_batch(index, 1)
        if index % 25 == 0:
            store.backend.flush()
    staged = store.stage(ApplyBudget())
    for _ in staged.delete_range(b"k", b"l"):
        staged.flush()
    return staged


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_large_revision_is_not_read_from_a_store_that_a_snapshot_has_replaced(
    store, tmp_path, is_resumed, is_compacted
):
    store.publish(fill_and_delete(store), 101, 1)
    if is_compacted:
        store.begin_batch()
        store.put(b"other", b"")
        store.compact(store.revision)
        store.end_batch(102, 1)
    replaced = Backend.open(tmp_path / "replaced")
    own = Store(replaced)
    staged = fill_and_delete(own)
    bounds = WatchBounds(large_revision_changes=10, large_slice_changes=8)
    hub, client = WatchHub(own, ResponseHeaders(1, 2).field, interval_seconds=float, bounds=bounds), FakeStream()
    request = pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True, start_revision=own.revision + 1)
    if not is_resumed:
        hub.create(hub.open_stream(client), request, 0.0)
    hub.publish(own.publish(staged, 101, 1))
    if is_resumed:
        hub.create(hub.open_stream(client), request, 0.0)
    for _ in range(3):
        hub.catch_up()
    hub.replace_history(store)
    replaced.close()
    shutil.rmtree(replaced.directory)
    while hub.has_catching_up:
        hub.catch_up()
    responses = client.take_responses()
    if not is_compacted:
        assert [event.prev_kv.key for event in responses[1].events] == KEYS
    elif is_resumed:
        assert responses[1].compact_revision == store.compacted
    else:
        assert client.error.code is Code.UNAVAILABLE


def test_a_large_revision_does_not_wait_for_the_memory_of_the_output_behind_it():
    watches, budget, clients = WatchHarness(), small_budget(100_000), []
    for watch_id in range(1, 21):
        client, stream = watches.open()
        stream.account, stream.on_memory = Account(budget, f"a:{watch_id}"), list
        watches.create(stream, key=b"k", range_end=b"l", watch_id=watch_id)
        clients.append(client)
    write_large(watches, bytes(1000))
    for _ in range(30):
        watches.put(b"k", bytes(1000))
    assert not budget.responses.has_reserve
    watches.catch_up()
    assert [sum(len(response.events) for response in client.take_responses()) for client in clients] == [130] * 20


@pytest.mark.parametrize("is_gateway", [False, True])
def test_watches_of_single_keys_share_steps_although_no_chunk_is_cached(store, is_gateway):
    bounds, client = WatchBounds(large_cache_bytes=0), FakeStream()
    client.metadata = SimpleNamespace(is_gateway=is_gateway)
    hub = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=float, bounds=bounds)
    stream = hub.open_stream(client)
    for key in KEYS:
        hub.create(stream, pb.WatchCreateRequest(key=key), 0.0)
    client.take_responses()
    store.begin_batch()
    store.put_all([(key, b"") for key in KEYS])
    store.end_batch(1, 1)
    hub.publish([LargeCommit(store.revision, b"k", b"l")])
    steps = []
    while hub.has_catching_up:
        hub.catch_up()
        steps.append([event.kv.key for response in client.take_responses() for event in response.events])
    assert sorted(key for step in steps for key in step) == KEYS
    assert len(steps) < 10
    assert max(map(len, steps)) < len(KEYS)
