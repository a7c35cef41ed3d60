"""The estimate behind `etcd_debugging_mvcc_pending_events_total`."""

from tests.member.watch.fakes import Scene


def test_events_are_pending_until_the_client_reads_them() -> None:
    scene = Scene()
    client, stream = scene.open()
    scene.create(stream, key=b"a" * 100)
    client.take()
    assert scene.hub.pending_events == 0
    client.is_stalled = True
    for _ in range(5):
        scene.put(b"a" * 100)
    assert scene.hub.pending_events == 5
    client.unsent_bytes = 0
    assert scene.hub.pending_events == 0
