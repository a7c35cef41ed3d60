"""Copying the running leases' keys into the staged store ahead of the switch, so that few are left for it."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from dualmode.api import dualmodepb
from dualmode.errors import StorageError
from dualmode.member.directory import store_directories
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.restore.upload import over_quota
from dualmode.member.snapshots.file import pause
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.carrying import carry_keys
from dualmode.storage.mvcc.changes import Change, Commit
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View

#: The switch copies this many keys in about 40 ms.
FEW_KEYS: Final = 200
#: Rows take their space on the disk only when they are flushed.
_FLUSHED_BYTES: Final = 16 << 20


class Carrier:
    """The copying for one restore, in rounds. It is a `ChangeListener` of the running store until `close`.

    Which keys have changed is known only in memory, so the first round after a restart examines all of them.
    """

    def __init__(
        self,
        store: Store,
        restore: dualmodepb.RestoreRequest,
        run_blocking: RunBlocking,
        quota_bytes: float,
        check_space: Callable[[int], None],
    ) -> None:
        """`check_space` runs in a thread, and raises `NoSpaceError` unless the disk can spare that many bytes."""
        self.restore = restore
        #: Whether a further round would hardly shorten the switch.
        self.is_ready = False
        #: Whether `copy` should be called, or is running.
        self.is_due = False
        self.copied_bytes = 0
        #: Why the last round has failed. The staged store is still usable.
        self.error = ""
        #: The keys that the next round or the switch has to examine, or None for all.
        self.changed: set[bytes] | None = None
        self._unpublished: set[bytes] = set()
        #: Whether a revision is being written in pages, of which this listener has missed the first.
        self._has_missed_pages = store.has_staged_pages
        self._store = store
        self._run_blocking = run_blocking
        self._quota_bytes = quota_bytes
        self._check_space = check_space
        store.listeners.append(self)

    def close(self) -> None:
        """Stop following the running store."""
        self._store.listeners.remove(self)

    def on_change(self, commits: list[Commit] | None) -> None:
        if commits is None:
            self.changed, self._unpublished, self.is_ready = None, set(), False
            self._has_missed_pages = False
        elif self.changed is not None:
            self.changed.update(change.key for commit in commits for change in commit.changes if _has_lease(change))

    def on_staged(self, page: Commit) -> None:
        self._unpublished.update(change.key for change in page.changes if _has_lease(change))

    def on_published(self) -> None:
        if self._has_missed_pages:
            self.on_change(None)
        elif self.changed is not None:
            self.changed |= self._unpublished
        self._unpublished = set()

    def request_round(self) -> None:
        """Make a round due, unless only a few keys are left.

        No round begins without a request, because the switch would have to wait for its end.
        """
        self.is_due |= not self.error and (not self.is_ready or self._backlog_keys > FEW_KEYS)

    @property
    def _backlog_keys(self) -> float:
        return math.inf if self.changed is None else len(self.changed)

    async def copy(self) -> None:
        """Copy the keys that have changed since the last round, or else set `error`."""
        backend, round_keys = self._store.backend, self._backlog_keys
        staged = store_directories.staged(backend.directory.parent, self.restore.id)
        changed, self.changed = self.changed, set()
        try:
            with closing(backend.view()) as source:
                record_bytes = await self._run_blocking(self._copy, source, staged, changed)
        except BaseException as error:
            self.changed, self.is_ready = None, False
            if not isinstance(error, StorageError):
                raise
            self.error = f"cannot copy the keys of the running leases: {error}"
            return
        finally:
            self.is_due = False
        if record_bytes >= self._quota_bytes:
            self.error = f"with the keys of the running leases, {over_quota(record_bytes)}"
        # Further rounds help only while the backlog shrinks: after 5,000 keys and then 900, a third is worthwhile. If
        # clients have changed as many keys as this round has copied, no round will catch up. Only the switch can,
        # because it holds up their writes.
        self.is_ready = self.changed is not None and (self.is_ready or not FEW_KEYS < self._backlog_keys < round_keys)

    def _copy(self, source: View, staged: Path, changed: set[bytes] | None) -> int:
        unflushed_bytes = 0

        def on_batch(size_bytes: int) -> None:
            nonlocal unflushed_bytes
            pause()
            self.copied_bytes += size_bytes
            unflushed_bytes += size_bytes
            self._check_space(unflushed_bytes)
            if unflushed_bytes >= _FLUSHED_BYTES:
                backend.flush()
                unflushed_bytes = 0

        if not staged.is_dir():  # Opening it would create an empty store, which would then count as staged.
            raise StorageError("its staged store has disappeared")
        with closing(Backend.open(staged)) as backend:
            if Store(backend).applied_index:  # A crash has interrupted the switch, after it had copied everything.
                return 0
            record_bytes = carry_keys(source, backend, self.restore.sha256, changed, on_batch)
            backend.flush()
        return record_bytes


def _has_lease(change: Change) -> bool:
    """Return whether a key may have had a lease before this change, or has one after it."""
    if change.previous is None:
        return change.is_delete or bool(keyvalue.lease_of(change.kv))
    return bool(keyvalue.lease_of(change.previous) or (not change.is_delete and keyvalue.lease_of(change.kv)))
