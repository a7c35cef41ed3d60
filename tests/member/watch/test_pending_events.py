"""The estimate behind `etcd_debugging_mvcc_pending_events_total`."""

from tests.member.watch.fakes import WatchHarness


def test_events_are_pending_until_the_client_reads_them() -> None:
    harness = WatchHarness()
    client, stream = harness.open()
    harness.create(stream, key=b"a" * 100)
    assert harness.hub.pending_events == 0
    client.is_stalled = True
    for _ in range(5):
        harness.put(b"a" * 100)
    assert harness.hub.pending_events == 5
    client.unsent_bytes = 0
    assert harness.hub.pending_events == 0
