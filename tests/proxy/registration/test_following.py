"""The list of registered proxies is kept current and survives outages."""

from __future__ import annotations

import trio
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.proxy.registration.announcements import announcement
from dualmode.proxy.registration.service import AnnouncementWatcher
from tests.proxy.registration.cluster import FakeCluster


def urls(watcher: AnnouncementWatcher) -> list[str]:
    return [url for member in watcher.announcements.members() for url in member.clientURLs]


def write(cluster: FakeCluster, address: str) -> mvccpb.Event:
    key, value = announcement(b"p", address, "host")
    cluster.keys[key] = value, 0
    return mvccpb.Event(kv=mvccpb.KeyValue(key=key, value=value))


async def test_the_list_of_registered_proxies_is_loaded_watched_and_reloaded_after_an_outage(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """`write` registers a proxy under the watched prefix "p" and returns its event, without delivering it."""
    cluster = FakeCluster()
    write(cluster, "a:1")
    cluster.keys[b"q/b:1"] = announcement(b"q", "b:1", "host")[1], 0
    watcher = AnnouncementWatcher(cluster, b"p", draw=lambda: 1.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        await trio.testing.wait_all_tasks_blocked()
        assert urls(watcher) == ["a:1"]
        assert cluster.calls == ["Range", "Watch"]
        assert cluster.metadata == [(), (("hasleader", "true"),)]
        cluster.streams[0].deliver(pb.WatchResponse(events=[write(cluster, "c:1")]))
        await trio.testing.wait_all_tasks_blocked()
        assert urls(watcher) == ["a:1", "c:1"]

        cluster.problem = CallError(Code.UNAVAILABLE, "no endpoint is available")
        cluster.streams[0].lose()
        write(cluster, "d:1")
        await trio.sleep(60)
        assert urls(watcher) == ["a:1", "c:1"]
        assert cluster.streams[0].is_cancelled
        assert cluster.calls.count("Range") < 12
        cluster.problem = None
        await trio.sleep(11)
        assert urls(watcher) == ["a:1", "c:1", "d:1"]

        # The list is also reloaded when the member cancels the watch because of a lost leader or a compaction.
        write(cluster, "e:1")
        cluster.streams[-1].deliver(pb.WatchResponse(canceled=True, compact_revision=5))
        await trio.sleep(2)
        assert urls(watcher) == ["a:1", "c:1", "d:1", "e:1"]
        nursery.cancel_scope.cancel()
