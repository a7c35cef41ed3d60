"""The list of watches on the status page."""

from __future__ import annotations

from dualmode.http.routing import PeerIdentity
from dualmode.member.cluster.overview import client_watches
from dualmode.peer.member_state import ClientWatches
from tests.member.watch.fakes import FakeStream, WatchHarness


def open_watches(watches: WatchHarness, address: str, *requests: dict[str, object]) -> FakeStream:
    client, stream = watches.open()
    client.peer = PeerIdentity(address, is_tls=False)
    for request in requests:
        watches.create(stream, **request)
    return client


def test_watches_are_grouped_by_client_and_interval() -> None:
    """A row is (address, user, key, range end, number of watches, is behind). The lambda derives a fake user name."""
    watches = WatchHarness()
    watches.put(b"a")
    key, prefix, from_key = {"key": b"a"}, {"key": b"a/", "range_end": b"a0"}, {"key": b"b", "range_end": b"\0"}
    open_watches(watches, "10.0.0.1:1", key, key, prefix)
    open_watches(watches, "10.0.0.2:2", key, from_key)
    assert client_watches(watches.hub, lambda stream: stream.peer.address[:8]) == [
        ClientWatches("10.0.0.1:1", "10.0.0.1", b"a", b"", 2, False),
        ClientWatches("10.0.0.1:1", "10.0.0.1", b"a/", b"a0", 1, False),
        ClientWatches("10.0.0.2:2", "10.0.0.2", b"a", b"", 1, False),
        ClientWatches("10.0.0.2:2", "10.0.0.2", b"b", b"\0", 1, False),
    ]


def test_a_lagging_watcher_is_listed_as_behind() -> None:
    watches = WatchHarness()
    for _ in range(3):
        watches.put(b"a")
    open_watches(watches, "10.0.0.1:1", {"key": b"a", "start_revision": 2})
    (line,) = client_watches(watches.hub, lambda stream: "")
    assert line.is_behind


def test_at_most_1000_watches_are_listed() -> None:
    watches = WatchHarness()
    open_watches(watches, "10.0.0.1:1", *({"key": b"%d" % number} for number in range(1100)))
    assert len(client_watches(watches.hub, lambda stream: "")) == 1000
