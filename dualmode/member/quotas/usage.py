"""The number of keys and bytes under each prefix that has a quota.

Only live keys count, with the size of their key and value. Start-up and a snapshot from the leader trigger an
incremental recount. Changes at or after `counted_to` are ignored, because the recount will see their result.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.config.settings import PrefixLimit
from dualmode.errors import LimitReached
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.changes import Change, Commit, UnreadDeletion
from dualmode.storage.mvcc.store import Store

#: How much one step of a recount reads: about 1 ms of work.
STEP_BYTES: Final = 256 * 1024
STEP_KEYS: Final = 512


class QuotaUsage:
    """The usage of one prefix."""

    def __init__(self, limit: PrefixLimit) -> None:
        self.limit = limit
        self.keys = self.size_bytes = 0
        #: The growth reserved by admitted writes that are still in flight.
        self.reserved_keys = self.reserved_bytes = 0
        #: Keys below this one have been counted. None means that the count is complete.
        self.counted_to: bytes | None = b""
        self._step_keys = 1
        #: The keys and bytes that the staged revision adds so far, or None if it has not changed this prefix.
        self._staged: tuple[int, int] | None = None

    def start_over(self) -> None:
        """Discard the totals and start a recount."""
        self.keys = self.size_bytes = 0
        self.counted_to = b""
        self._staged = None

    def change(self, key: bytes, before: bytes | None, after: bytes | None) -> None:
        """Record that a key's KeyValue changed from `before` to `after`, where None means absent."""
        if self.counted_to is None or key < self.counted_to:
            self.keys += (after is not None) - (before is not None)
            self.size_bytes += size_of(after) - size_of(before)

    def stage(self, change: Change) -> None:
        """Record a change of the staged revision, which takes effect with `publish`."""
        keys, size_bytes = self._staged or (0, 0)
        if self.counted_to is None or change.key < self.counted_to:
            if isinstance(change, UnreadDeletion):
                keys -= 1
                size_bytes -= len(change.key) + change.previous_value_bytes
            else:
                after = None if change.is_delete else change.kv
                keys += (after is not None) - (change.previous is not None)
                size_bytes += size_of(after) - size_of(change.previous)
        self._staged = keys, size_bytes

    def publish(self) -> None:
        """Add the changes of the staged revision to the totals."""
        keys, size_bytes = self._staged or (0, 0)
        self.keys += keys
        self.size_bytes += size_bytes
        self._staged = None

    def count_page(self, store: Store) -> None:
        """Do one step of the recount. Must be called between apply batches."""
        if self._staged is not None:
            return  # The store does not show the result of the ignored changes yet.
        prefix, low = self.limit.prefix, self.counted_to
        assert low is not None, "the count is already complete"
        found = store.select(low or prefix or b"\0", prefix_end(prefix), limit=self._step_keys)
        self.keys += len(found)
        step_bytes = sum(map(size_of, found))
        self.size_bytes += step_bytes
        if len(found) < self._step_keys:
            self.counted_to = None
            return
        self.counted_to = keyvalue.key_of(found[-1]) + b"\0"
        self._step_keys = max(1, min(STEP_KEYS, len(found) * STEP_BYTES // max(1, step_bytes)))

    def refusal(self, keys: int, size_bytes: int) -> LimitReached | None:
        """Return the error for a write that adds this much, or None if it fits.

        A write that adds nothing always fits.
        """
        limit = self.limit
        if keys > 0 and 0 < limit.max_keys < self.keys + self.reserved_keys + keys:
            return _refusal("max-prefix-keys", f"{limit.max_keys} keys", limit)
        if size_bytes > 0 and 0 < limit.max_bytes < self.size_bytes + self.reserved_bytes + size_bytes:
            return _refusal("max-prefix-bytes", f"{limit.max_bytes} bytes", limit)
        return None


class Usages:
    """The usages of all prefixes that have a quota."""

    def __init__(self, limits: Iterable[PrefixLimit]) -> None:
        self.all = [QuotaUsage(limit) for limit in limits]
        self._by_prefix = {usage.limit.prefix: usage for usage in self.all}
        #: A key is looked up once per distinct prefix length, regardless of the number of prefixes.
        self._lengths = sorted({len(prefix) for prefix in self._by_prefix})

    def of(self, key: bytes) -> list[QuotaUsage]:
        """Return the usages of the prefixes that contain `key`."""
        found = (self._by_prefix.get(key[:length]) for length in self._lengths if length <= len(key))
        return [usage for usage in found if usage is not None]

    def take(self, commits: Iterable[Commit]) -> None:
        """Record applied commits."""
        for commit in commits:
            if len(commit.changes) == 1:
                self._take(commit.changes[0], commit.changes[0])
            else:
                last = {change.key: change for change in commit.changes}
                first = {change.key: change for change in reversed(commit.changes)}
                for key, change in first.items():
                    self._take(change, last[key])

    def _take(self, first: Change, last: Change) -> None:
        """Record one commit's net effect on a key, given its first and last change to that key."""
        for usage in self.of(first.key):
            usage.change(first.key, first.previous, None if last.is_delete else last.kv)


def size_of(kv: bytes | None) -> int:
    """Return the size of a KeyValue's key and value, or 0 for None."""
    return 0 if kv is None else len(keyvalue.key_of(kv)) + keyvalue.value_size_of(kv)


def _refusal(option: str, allowed: str, limit: PrefixLimit) -> LimitReached:
    where = f"under {limit.prefix.decode('utf-8', 'backslashreplace')}" if limit.prefix else "in total"
    return LimitReached(option, f"the quota is {allowed} {where}; delete some keys first")
