"""Copy the leased keys of a running store into the store that a restore has staged, which has no history.

A live key replaces the restored one, unless that has no lease. It keeps its KeyValue byte for byte, so that its holder
notices nothing. The result depends only on the two states, and not on how many calls led to it or when they ran:

- A carried key's record is at its own mod revision. Its sub-revision is a hash of the key, because the restored state
  may come from another history that has used the same revisions.
- Each carried key has a *note* with the record that it has displaced, if any. That record returns if the live key is
  deleted or loses its lease before the switch.

Everything here blocks, and so runs in a thread.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import chain, islice
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import history, keyvalue, large_records, rows
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View

#: The prefix of the notes. A note is empty, or has the sub-revision (8) and the record that were displaced.
_NOTES: Final = rows.bucket_prefix(b"displaced")
_SUB_BYTES: Final = 8
_ATTACHMENT_PREFIX_BYTES: Final = len(rows.attachment_prefix(0))
_RECORD_KEY_BYTES: Final = rows.PUT_REVISION_ROW_BYTES - 1 + rows.RECORD_OVERHEAD_BYTES
#: A batch ends after this many keys or bytes.
_BATCH_KEYS: Final = 512
_BATCH_BYTES: Final = 1 << 20
#: The attached keys that are sorted at a time. In the order of their leases, each would read blocks of its own.
_SORTED_KEYS: Final = 65_536


def carry_keys(
    source: View | None, staged: Backend, salt: bytes, changed: Iterable[bytes] | None, on_batch: Callable[[int], None]
) -> int:
    """Give `staged` the leased keys of `source`, or none, and return its size for the quota. Raises `StorageError`.

    `changed` must have every key that was written with a lease or lost one since the `source` of the last complete
    call. With None, all keys are examined. `salt` must be equal on all members, and unknown to those who name keys.
    `on_batch` receives the size in bytes of each batch before that is written, and can raise to end the work.
    """
    with closing(staged.view()) as before:
        copy = _Copy(staged, before, salt, on_batch)
        live = _LiveKeys(source)
        keys = chain(_noted_keys(before), live.leased_keys()) if changed is None else iter(sorted(changed))
        while chunk := sorted(set(islice(keys, _BATCH_KEYS))):
            heads = staged.get_many([rows.HEAD + key for key in chunk])
            notes = staged.get_many([_NOTES + key for key in chunk])
            for key, head, note in zip(chunk, heads, notes, strict=True):
                copy.update(key, live.leased_record(key), head, note)
            copy.write()
    return copy.state.record_bytes


def carry_leases(source: View | None, staged: Backend) -> None:
    """Add the leases of `source`, with their checkpoints. This cannot be undone. Raises `StorageError`."""
    if source is not None:
        batch, prefix = staged.new_batch(), rows.bucket_prefix(b"lease")
        for row, lease in source.rows(prefix, prefix_end(prefix)):
            batch.put(row, lease)
        staged.write(batch)


def drop_notes(staged: Backend) -> None:
    """Delete the notes, after which `carry_keys` must not be called again. Raises `StorageError`."""
    batch = staged.new_batch()
    batch.delete_range(_NOTES, prefix_end(_NOTES))
    staged.write(batch)


def _noted_keys(staged: View) -> Iterator[bytes]:
    low = _NOTES
    while found := staged.rows(low, prefix_end(_NOTES), _BATCH_KEYS, _BATCH_BYTES):
        for row, _ in found:
            yield row[len(_NOTES) :]
        low = found[-1][0] + b"\0"


class _LiveKeys:
    """The leased keys of a view, or none."""

    def __init__(self, view: View | None) -> None:
        self._view = view
        #: The last row that was sought, and the first that exists from there on.
        self._sought = self._found = self._head = b""

    def leased_keys(self) -> Iterator[bytes]:
        """Yield the keys that are attached to any lease."""
        if self._view is not None:
            attached = self._view.scan(rows.ATTACHMENT, rows.BUCKET)
            while keys := [row[_ATTACHMENT_PREFIX_BYTES:] for row, _ in islice(attached, _SORTED_KEYS)]:
                yield from sorted(keys)

    def leased_record(self, key: bytes) -> bytes | None:
        """Return the KeyValue of `key` if it has a lease."""
        if self._view is None:
            return None
        row = rows.HEAD + key
        # A seek steps over the tombstones that follow, so one for each of many deleted keys would take quadratic time.
        if not self._sought <= row <= self._found:
            found = self._view.rows(row, rows.HEAD_END, 1)
            self._sought = row
            self._found, self._head = found[0] if found else (rows.HEAD_END, b"")
        if self._found != row:
            return None
        kv = large_records.record_of(self._view, self._head)
        return kv if keyvalue.lease_of(kv) else None


class _Copy:
    """The writer of carried keys. Each of its batches has the store's counters and digest."""

    def __init__(self, staged: Backend, before: View, salt: bytes, on_batch: Callable[[int], None]) -> None:
        store = Store(staged)
        self.state = store.state
        self._digest = store.digest
        self._staged = staged
        self._before = before
        self._salt = salt
        self._on_batch = on_batch
        self._batch = staged.new_batch()

    def update(self, key: bytes, live: bytes | None, head: bytes | None, note: bytes | None) -> None:
        """Bring a key that has this `head` and `note` up to date with its `live` record, if it has a leased one."""
        if note is None and (live is None or (head is not None and not large_records.lease_of(head))):
            return
        present = None if head is None else large_records.record_of(self._staged, head)
        # Two of a revision's keys get the same 62 bits once in 10^14 times, even if it has hundreds.
        sub = 1 << 62 | int.from_bytes(hashlib.sha256(self._salt + key).digest()[:_SUB_BYTES]) >> 2
        if note is None:
            self._batch.put(_NOTES + key, b"" if present is None else self._displace(key, present))
        elif present == live:
            return
        elif present is not None:
            self._remove(key, present, sub)
        if live is not None:
            self._add(key, live, sub)
        else:
            self._batch.delete(_NOTES + key)
            if note:
                self._add(key, note[_SUB_BYTES:], int.from_bytes(note[:_SUB_BYTES]))
            else:
                self._batch.delete(rows.HEAD + key)
        if self._batch.size_in_bytes() >= _BATCH_BYTES:
            self.write()

    def _displace(self, key: bytes, kv: bytes) -> bytes:
        """Remove a restored record, and return its note."""
        version = history.version_at(self._before, key, self.state.revision)
        if version is None:
            raise self._staged.report_corruption("a key has no history row")
        self._remove(key, kv, version[1])
        return version[1].to_bytes(_SUB_BYTES) + kv

    def _remove(self, key: bytes, kv: bytes, sub: int) -> None:
        """Delete all rows of a record but its head, which the caller replaces or deletes."""
        main = keyvalue.number_of(kv, keyvalue.MOD_REVISION_TAG)
        self._batch.delete(rows.revision_row(main, sub))
        self._batch.delete(rows.history_row(key, main, sub))
        self._batch.delete(rows.attachment_prefix(keyvalue.lease_of(kv)) + key)
        self._digest.replace(kv, None)
        self.state.record_count -= 1
        self.state.record_bytes -= len(kv) + _RECORD_KEY_BYTES

    def _add(self, key: bytes, kv: bytes, sub: int) -> None:
        main = keyvalue.number_of(kv, keyvalue.MOD_REVISION_TAG)
        self._batch.put(rows.revision_row(main, sub), kv)
        self._batch.put(rows.history_row(key, main, sub), b"")
        self._batch.put(rows.attachment_prefix(keyvalue.lease_of(kv)) + key, b"")
        self._batch.put(rows.HEAD + key, large_records.head_of(kv, main, sub, key))
        self._digest.replace(None, kv)
        self.state.record_count += 1
        self.state.record_bytes += len(kv) + _RECORD_KEY_BYTES

    def write(self) -> None:
        """Write the changes so far."""
        batch, self._batch = self._batch, self._staged.new_batch()
        self._on_batch(batch.size_in_bytes())
        batch.put(rows.STATE, self.state.encode())
        batch.put(rows.DIGEST, self._digest.encode(self.state.revision))
        self._staged.write(batch)
