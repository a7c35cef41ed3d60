"""`watch_revisions` yields whole revisions, so that a program can save its position."""

import pytest
import trio
import trio.testing

import dualmode


def test_a_watcher_that_restarts_after_each_revision_sees_every_event_once(url):
    keys = [f"revisions/{number:04}" for number in range(1200)]
    batches = [keys[start : start + 120] for start in range(0, len(keys), 120)]
    with dualmode.Client(url) as etcd:
        written = [etcd.transact([], [dualmode.Put(key, "") for key in batch]).revision for batch in batches]
        written.append(etcd.delete_prefix("revisions/").revision)
        seen, saved = [], written[-3] - 1
        for _ in range(3):
            with etcd.watch_revisions("revisions/", prefix=True, from_revision=saved + 1) as revisions:
                saved, events = revisions.next(timeout=30)
            seen.append((saved, [event.name for event in events]))
    assert seen == list(zip(written, [*batches, keys], strict=True))[-3:]


async def test_an_async_watch_groups_the_events_that_pass_its_filter(shared_member):
    async with (
        dualmode.AsyncClient(shared_member.url) as etcd,
        etcd.watch_revisions("grouped/", prefix=True, without="puts", previous=True) as revisions,
    ):
        await etcd.put("grouped/a", "1")
        await etcd.put("grouped/b", "2")
        deleted = await etcd.delete_prefix("grouped/")
        revision, events = await anext(revisions)
    assert (revision, [event.previous.text for event in events]) == (deleted.revision, ["1", "2"])


def test_a_saved_revision_is_not_repeated_and_one_that_the_cluster_has_lost_raises(url):
    with dualmode.Client(url) as etcd:
        saved = etcd.put("saved/1", "").revision
        with etcd.watch_revisions("saved/", prefix=True, after_revision=saved) as revisions:
            latest = etcd.put("saved/2", "").revision
            assert revisions.next(timeout=30).revision == latest
        with pytest.raises(dualmode.CompactedError, match="restored"):
            etcd.watch_revisions("saved/", prefix=True, after_revision=latest + 1000).next(timeout=30)
        with etcd.watch_revisions("saved/", prefix=True, from_revision=latest + 1000):
            pass  # This argument may name a future revision.
        with pytest.raises(ValueError, match="not both"):
            etcd.watch_revisions("saved/", from_revision=1, after_revision=1)


@pytest.mark.slow
def test_the_progress_of_a_quiet_prefix_outlasts_a_compaction():
    with dualmode.Member(watch_progress_notify_interval="100ms") as member, member.client() as etcd:
        saved = etcd.put("quiet", "1").revision
        with (
            etcd.watch_revisions("quiet", after_revision=saved, progress=True) as revisions,
            etcd.watch_revisions("quiet", after_revision=saved) as only_events,
        ):
            latest = max(etcd.put("other", "").revision for _ in range(3))
            while saved < latest:
                saved, events = revisions.next(timeout=30)
                assert events == ()
            with pytest.raises(TimeoutError):  # The further notifications have the same revision.
                revisions.next(timeout=0.5)
            assert etcd.put("quiet", "2").revision == only_events.next(timeout=30).revision
        etcd.compact(latest)
        with etcd.watch_revisions("quiet", after_revision=saved, progress=True) as revisions:
            assert revisions.next(timeout=30).events[0].text == "2"


def read_until(revisions, newest):
    """Return the names of the changed keys, and the revision at which the watch has caught up with `newest`."""
    names = []
    while True:
        revision, events = revisions.next(timeout=30)
        names += [event.name for event in events]
        if revision >= newest and not events:
            return names, revision


@pytest.mark.parametrize("written", [[], ["other"], ["job/a", "other"], ["other", "job/a"], ["job/a", "other"] * 600])
def test_a_short_job_gets_its_events_and_then_learns_that_it_has_caught_up(shared_member, written):
    with shared_member.client() as etcd:
        saved = etcd.put("job/earlier", "").revision
        latest = max([etcd.put(key, "").revision for key in written], default=saved)
        with etcd.watch_revisions("job/", prefix=True, after_revision=saved, progress=True) as revisions:
            assert revisions.request_progress() == latest
            assert read_until(revisions, latest) == ([key for key in written if key != "other"], latest)


@pytest.mark.slow
async def test_a_request_for_progress_reaches_a_task_that_is_already_waiting(shared_member):
    async with (
        shared_member.async_client() as etcd,
        etcd.watch_revisions("waiting", progress=True) as revisions,
        trio.open_nursery() as nursery,
    ):
        received = []

        async def read():
            received.append(await revisions.next(timeout=30))

        nursery.start_soon(read)
        await trio.testing.wait_all_tasks_blocked()
        newest = await revisions.request_progress()
    assert received == [(newest, ())]


@pytest.mark.slow
def test_a_request_for_progress_outlasts_a_restart_of_the_member():
    with (
        dualmode.Member(highest_cluster_version="3.4") as member,
        member.client() as etcd,
        etcd.watch_revisions("quiet", progress=True) as revisions,
    ):
        latest = etcd.put("other", "").revision
        revisions.request_progress()
        member.stop()
        member.start()
        assert read_until(revisions, latest) == ([], latest)


def test_progress_is_refused_where_it_would_be_wrong_or_invisible(shared_member, etcd):
    with dualmode.Client(etcd.url) as old, old.watch_revisions("key", progress=True) as revisions:
        with pytest.raises(dualmode.EtcdError, match=r"etcd 3\.5\.1, which may report it ahead"):
            revisions.request_progress()
        assert old.put("key", "").revision == revisions.next(timeout=30).revision
    with shared_member.client() as client, pytest.raises(ValueError, match="progress=True"):
        client.watch_revisions("key").request_progress()
