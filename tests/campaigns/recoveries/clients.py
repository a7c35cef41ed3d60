"""The clients that live through every recovery, and what they must never see."""

from __future__ import annotations

from itertools import count

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
#: Revisions that are further apart than this have a raised revision between them.
_JUMP = 10_000


class Violation(AssertionError):  # noqa: N818 - the term of the other campaigns
    """An invariant does not hold."""


class Clients:
    """A writer, a watcher and a compare-and-swap client of the clusters with one ID. Each write has its own value."""

    def __init__(self):
        self._writes = {}
        self._numbers = count()
        self._keys, self._watched_revision = {}, 0
        self._counter = (0, b"")

    def has_jumped(self, revision):
        """Return whether a recovery that the clients have yet to see has raised the revision to near `revision`."""
        return revision > _JUMP and not any(abs(revision - seen) <= _JUMP for seen in self._writes)

    def check_recovery(self, revision):
        """Raise `Violation` unless a new recovery has passed every revision that the clients have seen."""
        if revision < (highest := max(self._writes, default=0)):
            raise Violation(f"a recovery lowered the revision: from {highest} to {revision}")

    def put(self, client, key):
        """Write `key`, and return the revision."""
        value = b"%d" % next(self._numbers)
        revision = client.Put(key=key, value=value).header.revision
        self._record(revision, key, value)
        return revision

    def swap(self, client):
        """Replace the counter if it is the one that this client has last read or written."""
        (revision, known), value = self._counter, b"%d" % next(self._numbers)
        response = client.Txn(
            compare=[{"key": b"counter", "target": "MOD", "mod_revision": revision}],
            success=[{"request_put": {"key": b"counter", "value": value, "prev_kv": True}}],
            failure=[{"request_range": {"key": b"counter"}}],
        )
        if not response.succeeded:
            found = response.responses[0].response_range.kvs
            self._counter = (found[0].mod_revision, found[0].value) if found else (0, b"")
            return
        if (replaced := response.responses[0].response_put.prev_kv.value) != known:
            raise Violation(f"a stale compare-and-swap succeeded: it replaced {replaced}, but had read {known}")
        self._counter = response.header.revision, value
        self._record(response.header.revision, b"counter", value)

    def resume_watch(self, client, revision):
        """Follow the events up to the write at `revision`, and compare the result with the keys."""
        actual = {kv.key: kv.value for kv in client.Range(**EVERYTHING, revision=revision).kvs}
        # A lower revision is that of an older cluster which the operator has started again.
        if 0 < self._watched_revision < revision and (events := self._events_until(client, revision)) is not None:
            watched = self._keys | {kv.key: kv.value for kv in events}
            if watched != actual:
                differing = sorted(key for key in {*watched, *actual} if watched.get(key) != actual.get(key))
                raise Violation(f"a watch stayed open and is wrong: about {differing} at revision {revision}")
        self._keys, self._watched_revision = actual, revision

    def _events_until(self, client, revision):
        """Return the writes since the last one that was watched, or None if the watch fails as compacted."""
        request = {"create_request": EVERYTHING | {"start_revision": self._watched_revision + 1}}
        stream, writes = client.stream("etcdserverpb.Watch/Watch", request), []
        try:
            while not writes or writes[-1].mod_revision < revision:
                response = next(stream)
                if response.compact_revision:
                    return None
                writes += [event.kv for event in response.events if event.kv.mod_revision <= revision]
        finally:
            stream.cancel()
        for kv in writes:
            self._record(kv.mod_revision, kv.key, kv.value)
        return writes

    def _record(self, revision, key, value):
        if (earlier := self._writes.setdefault(revision, (key, value))) != (key, value):
            raise Violation(f"a revision names two writes: {revision} was {earlier}, and is {(key, value)}")
