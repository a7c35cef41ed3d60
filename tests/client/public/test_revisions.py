"""`watch_revisions` yields whole revisions, so that a program can save its position."""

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
