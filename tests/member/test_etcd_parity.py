"""Watches and leases compared with a real etcd: equal requests get equal responses, including header revisions."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import grpc
import pytest

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import Client, RequestFeed, connect, reset_servers, suppress_not_found
from tests.harness.servers import start_dualmode, start_etcd

pytestmark = [pytest.mark.interop, pytest.mark.slow]

#: The timeout for expected responses, which is generous because the machine may be busy.
RESPONSE_TIMEOUT_SECONDS = 30.0
#: How long to listen for unexpected responses. A busy machine may hide some, but cannot cause a false failure.
QUIET_SECONDS = 0.25


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Client, Client]]:
    """Clients of etcd and of dualmode."""
    with (
        start_etcd(tmp_path_factory.mktemp("etcd"), name="one") as etcd,
        start_dualmode(tmp_path_factory.mktemp("dualmode"), name="one") as dualmode,
        connect(etcd) as etcd_client,
        connect(dualmode) as dualmode_client,
    ):
        yield etcd_client, dualmode_client


_END = object()


class WatchCall:
    """A watch call and the responses that it has received."""

    def __init__(self, client: Client) -> None:
        self._feed = RequestFeed()
        self._call = client.watch(self._feed)
        self._arrived: queue.SimpleQueue[Any] = queue.SimpleQueue()
        threading.Thread(target=self._collect, daemon=True).start()

    def _collect(self) -> None:
        try:
            for response in self._call:
                self._arrived.put(response)
        except grpc.RpcError as error:
            self._arrived.put(error.code())

    def create(self, **fields: Any) -> None:
        self._feed.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields)))

    def cancel(self, watch_id: int) -> None:
        self._feed.send(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch_id)))

    def request_progress(self) -> None:
        self._feed.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))

    def receive(self, count: int, ignore: Callable[[Any], bool] = lambda response: False) -> list[str]:
        """Return exactly the next `count` responses, as text that does not depend on the server."""
        found: list[str] = []
        while True:
            try:
                response = self._arrived.get(timeout=QUIET_SECONDS if len(found) >= count else RESPONSE_TIMEOUT_SECONDS)
            except queue.Empty:
                assert len(found) == count, found
                return found
            if not isinstance(response, grpc.StatusCode):
                if ignore(response):
                    continue
                response.header.ClearField("cluster_id")
                response.header.ClearField("member_id")
                assert response.header.raft_term > 0
                response.header.ClearField("raft_term")
            found.append(str(response))

    def close(self) -> None:
        self._call.cancel()
        self._feed.close()


def outcome(call: Callable[[], Any]) -> str:
    """Return a call's response without its member-specific fields, or its error."""
    try:
        response = call()
    except grpc.RpcError as error:
        return f"{error.code()} {error.details()}"
    for field in ("cluster_id", "member_id", "raft_term"):
        response.header.ClearField(field)
    return str(response)


Script = Callable[[Client, WatchCall, int], Iterator[Any]]
SCRIPTS: list[Script] = []


def script(function: Script) -> Script:
    """Register a script, which gets the starting revision and must yield the same on both servers."""
    SCRIPTS.append(function)
    return function


@script
def live_events(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    watch.create(key=b"a", range_end=b"b", prev_kv=True)
    yield watch.receive(1)
    client.Put(key=b"a1", value=b"1")
    yield watch.receive(1)
    client.Put(key=b"a1", value=b"2")
    yield watch.receive(1)
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"3")) for key in (b"a2", b"b", b"a1")]
    client.Txn(success=puts)
    yield watch.receive(1)
    client.DeleteRange(key=b"a", range_end=b"z")
    yield watch.receive(1)


@script
def key_ranges(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    for fields in (
        {"key": b"k"},
        {"key": b""},
        {"key": b"", "range_end": b"\0"},
        {"key": b"k", "range_end": b"\0"},
        {"key": b"\0", "range_end": b"\0"},
        {"key": b"", "range_end": b"k"},
        {"key": b"k", "range_end": b"k"},
        {"key": b"l", "range_end": b"k"},
    ):
        watch.create(**fields)
        yield watch.receive(1)
    for key, events in ((b"\0", 4), (b"j", 3), (b"k", 4), (b"k\0", 3), (b"\xff", 3)):
        client.Put(key=key)
        yield sorted(watch.receive(events))


@script
def watch_ids(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    for watch_id in (0, 2, 2, 0, 0, 0, -1, -1, (1 << 63) - 1):
        watch.create(key=b"k", watch_id=watch_id)
        yield watch.receive(1)
    watch.cancel(2)
    yield watch.receive(1)
    watch.cancel(2)
    watch.cancel(99)
    yield watch.receive(0)
    watch.create(key=b"k", watch_id=2)
    yield watch.receive(1)


@script
def filters(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    for chosen in ([], [0], [1], [0, 1], [1, 1]):
        watch.create(key=b"k", filters=chosen, prev_kv=True)
    yield watch.receive(5)
    client.Put(key=b"k", value=b"1")
    yield sorted(watch.receive(3))
    client.DeleteRange(key=b"k")
    yield sorted(watch.receive(2))


@script
def history(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    for number in range(5):
        client.Put(key=b"k%d" % (number % 2), value=b"%d" % number)
    client.DeleteRange(key=b"k0")
    for offset in (1, 3, 5, 6):
        watch.create(key=b"k0", start_revision=start + offset, prev_kv=True)
        yield watch.receive(2)
    watch.create(key=b"k", range_end=b"l", start_revision=start + 1)
    yield watch.receive(2)


@script
def future_start_revision(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    def too_early(response: Any) -> bool:  # etcd below 3.5.22 leaks the first put to the second watch
        return response.watch_id == 1 and any(event.kv.mod_revision == start + 1 for event in response.events)

    watch.create(key=b"k", start_revision=start + 1)
    watch.create(key=b"k", start_revision=start + 2)
    yield watch.receive(2)
    client.Put(key=b"k", value=b"1")
    yield watch.receive(1, too_early)
    client.Put(key=b"k", value=b"2")
    yield sorted(watch.receive(2, too_early))


@script
def compacted_start_revision(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    for _ in range(4):
        client.Put(key=b"k", value=b"v")
    client.Compact(revision=start + 3, physical=True)
    watch.create(key=b"k", start_revision=1)
    yield watch.receive(2)
    watch.create(key=b"k", start_revision=start + 2, watch_id=7)
    yield watch.receive(2)
    watch.create(key=b"k", watch_id=7)
    yield watch.receive(1)
    watch.cancel(7)
    yield watch.receive(1)
    watch.create(key=b"k", start_revision=start + 3, prev_kv=True)
    yield watch.receive(2)


@script
def progress(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    watch.create(key=b"k")
    yield watch.receive(1)
    client.Put(key=b"other")
    watch.request_progress()
    yield watch.receive(1)
    client.Put(key=b"k")
    yield watch.receive(1)
    watch.request_progress()
    yield watch.receive(1)


@script
def leases(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    watch.create(key=b"", range_end=b"\0", prev_kv=True)
    yield watch.receive(1)
    for lease_id, ttl in ((70, 100), (70, 100), (71, 99), (73, 9_000_000_000), (74, 9_000_000_001), (-75, 50)):
        yield outcome(lambda lease_id=lease_id, ttl=ttl: client.LeaseGrant(ID=lease_id, TTL=ttl))  # type: ignore[misc]
    for key, lease_id in ((b"c", 70), (b"a", 70), (b"b", 71), (b"moved", 70), (b"x", 99)):
        yield outcome(lambda key=key, lease_id=lease_id: client.Put(key=key, lease=lease_id))  # type: ignore[misc]
    client.Put(key=b"moved", lease=73)
    yield sorted(watch.receive(5))
    for lease_id in (70, 71, 73, 99, 0):
        response = client.LeaseTimeToLive(ID=lease_id, keys=True)
        yield response.ID, response.grantedTTL, sorted(response.keys), response.TTL == -1  # etcd's order is a Go map's
    yield outcome(lambda: client.LeaseRevoke(ID=70))
    yield watch.receive(1)
    for lease_id in (70, 0, 99):
        yield outcome(lambda lease_id=lease_id: client.LeaseRevoke(ID=lease_id))  # type: ignore[misc]
    yield outcome(lambda: client.LeaseRevoke(ID=-75))
    yield [lease.ID for lease in client.LeaseLeases().leases]


@script
def minimum_ttl(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    for lease_id, ttl in ((76, 1), (77, 0), (78, -5)):  # no further queries, as they may expire at any time
        yield outcome(lambda lease_id=lease_id, ttl=ttl: client.LeaseGrant(ID=lease_id, TTL=ttl))  # type: ignore[misc]


@script
def keep_alive(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    client.LeaseGrant(ID=80, TTL=100)
    feed = RequestFeed()
    responses = client.keep_alive(feed)
    for lease_id in (80, 81, 0, 80):
        feed.send(pb.LeaseKeepAliveRequest(ID=lease_id))
        response = next(responses)
        yield response.ID, response.TTL, response.header.revision
    feed.close()
    yield list(responses)


@script
def expiry(client: Client, watch: WatchCall, start: int) -> Iterator[Any]:
    watch.create(key=b"k", range_end=b"l")
    yield watch.receive(1)  # only now is the watch known to precede the put
    put_with_a_short_lease(client, 90, b"k2", b"k1")
    yield watch.receive(1)
    yield watch.receive(1)  # both deletions
    yield outcome(lambda: client.LeaseTimeToLive(ID=90))


def put_with_a_short_lease(client: Client, lease_id: int, *keys: bytes) -> None:
    """Put the keys in one transaction, and retry if the lease expired first on a stalled machine."""
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, lease=lease_id)) for key in keys]
    for _ in range(10):
        client.LeaseGrant(ID=lease_id, TTL=2)
        with suppress_not_found():
            client.Txn(success=puts)
            return
    raise AssertionError("the lease expired before the put in every attempt")


@pytest.mark.parametrize("scenario", SCRIPTS, ids=lambda script: script.__name__)
def test_watch_and_lease_responses_match_etcd_at_every_step_of_a_scenario(
    clients: tuple[Client, Client], scenario: Script
) -> None:
    """A scenario is a generator that makes calls and yields the responses. It runs on etcd and dualmode in step."""
    start = reset_servers(*clients)
    watches = [WatchCall(client) for client in clients]
    try:
        runs = [scenario(client, watch, start) for client, watch in zip(clients, watches, strict=True)]
        with ThreadPoolExecutor(len(runs)) as pool:
            for step in count():
                expected, actual = pool.map(lambda run: next(run, _END), runs)
                assert actual == expected, f"step {step}"
                if expected is _END:
                    return
    finally:
        for watch in watches:
            watch.close()
