"""Past changes as a watcher that is catching up receives them."""

from dualmode.api import etcdserverpb
from dualmode.member.watch.encoding import WITH_PREVIOUS, Event
from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.store import Store


def replay(store: Store, low_revision: int, high_revision: int, key: bytes, range_end: bytes = b"") -> list[Commit]:
    """Return the commits of `Store.changes`, with the previous values that their watch events have."""
    commits = list(store.changes(low_revision, high_revision, key, range_end))
    with store.previous_records() as look_back:
        for commit in commits:
            for change in commit.changes:
                encoded = Event(commit.revision, change, look_back).encoded(WITH_PREVIOUS)
                [event] = etcdserverpb.WatchResponse.FromString(encoded).events
                change.previous = event.prev_kv.SerializeToString() or None
    return commits
