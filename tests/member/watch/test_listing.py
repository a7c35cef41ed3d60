"""The list of watches on the status page."""

from __future__ import annotations

from dualmode.http.routing import PeerIdentity
from dualmode.member.watch.listing import client_watches
from dualmode.peer.member_state import ClientWatches
from tests.member.watch.fakes import FakeStream, Scene


def watching(scene: Scene, address: str, *requests: dict[str, object]) -> FakeStream:
    fake, stream = scene.open()
    fake.peer = PeerIdentity(address, is_tls=False)
    for request in requests:
        scene.create(stream, **request)
    return fake


def test_watches_are_grouped_by_client_and_interval() -> None:
    scene = Scene()
    scene.put(b"a")
    key, folder, all_from = {"key": b"a"}, {"key": b"a/", "range_end": b"a0"}, {"key": b"b", "range_end": b"\0"}
    watching(scene, "10.0.0.1:1", key, key, folder)
    watching(scene, "10.0.0.2:2", key, all_from)
    assert client_watches(scene.hub, lambda stream: stream.peer.address[:8]) == [
        ClientWatches("10.0.0.1:1", "10.0.0.1", b"a", b"", 2, False),
        ClientWatches("10.0.0.1:1", "10.0.0.1", b"a/", b"a0", 1, False),
        ClientWatches("10.0.0.2:2", "10.0.0.2", b"a", b"", 1, False),
        ClientWatches("10.0.0.2:2", "10.0.0.2", b"b", b"\0", 1, False),
    ]


def test_a_lagging_watcher_is_listed_as_behind() -> None:
    scene = Scene()
    for _ in range(3):
        scene.put(b"a")
    watching(scene, "10.0.0.1:1", {"key": b"a", "start_revision": 2})
    (line,) = client_watches(scene.hub, lambda stream: "")
    assert line.is_behind


def test_a_list_is_bounded() -> None:
    scene = Scene()
    watching(scene, "10.0.0.1:1", *({"key": b"%d" % number} for number in range(1100)))
    assert len(client_watches(scene.hub, lambda stream: "")) == 1000
