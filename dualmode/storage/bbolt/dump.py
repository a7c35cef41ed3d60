"""Decides: etcd's buckets, made from the rows of our store as a view of it shows them.

Revision rows and the rows of small buckets are etcd's records byte for byte; only `meta` is put together here.

A snapshot for an operator names itself of etcd 3.5 (no `storageVersion`, a lower `clusterVersion`): 3.6 reads it, and
raises the cluster's version by itself, while a server that finds a cluster's version above its own ends itself. One for
a member of the same cluster must not say anything else than that cluster does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.errors import StorageError
from dualmode.storage.bbolt.tree import BucketWriter
from dualmode.storage.bbolt.writer import SNAPSHOT_WRITE_BYTES, Writer, max_pages
from dualmode.storage.mvcc import rows
from dualmode.storage.view import View

#: Rows that the snapshot's thread takes before it lets the loop have the interpreter: about 1 ms.
SNAPSHOT_CHUNK_ROWS: Final = 512

#: Snapshots for operators declare at most this version, so that etcd 3.5 and every later release can restore them.
OLDEST_RESTORING_RELEASE: Final = (3, 5)

_CLUSTER_VERSION: Final = b"clusterVersion"
#: etcd writes this row at its first start, dualmode with the first change of a user or role. An etcd that receives a
#: snapshot without it counts from 0 and stays one behind, so the other members drop the writes that it authorizes.
_INITIAL_AUTH_REVISION: Final = (b"authRevision", (1).to_bytes(8, "big"))
#: etcd 3.6 wants to be told how its database is written; there is no such row before.
_FIRST_WITH_STORAGE_VERSION: Final = (3, 6)
#: The longest key of the bucket `key`: that of a deletion.
_REVISION_BYTES: Final = 18


def dump(
    view: View,
    conf_state: bytes,
    writer: Writer,
    pause: Callable[[], None] = lambda: None,
    readable_by: tuple[int, int] | None = OLDEST_RESTORING_RELEASE,
) -> None:
    """Writes all buckets. `breathe` is called every few hundred rows.

    `conf_state` is etcd's JSON of who votes, as of the applied index. `readable_by` is the release (major, minor) that
    the result names at most; None leaves the cluster's version as it is, for members of the same cluster.
    Raises `StorageError` when the view cannot be read or is of no store.
    """
    for _ in Dump(view, conf_state, readable_by).write(writer):
        pause()


class Dump:
    """The same in steps, for whoever has other things to do between them."""

    def __init__(
        self, view: View, conf_state: bytes, readable_by: tuple[int, int] | None = OLDEST_RESTORING_RELEASE
    ) -> None:
        self.records_written = 0
        self._view = view
        self._conf_state = conf_state
        stored = view.get(rows.STATE)
        if stored is None:
            raise StorageError(f"cannot create a snapshot: no entry was ever applied to the store in {view.directory}")
        self._state = rows.State.decode(stored)
        version = view.get(rows.bucket_prefix(b"cluster") + _CLUSTER_VERSION)
        self._version = None if version is None else _lowered(version, readable_by)
        self._is_lowered = self._version != version

    def page_count(self, pause: Callable[[], None] = lambda: None) -> int:
        """Pages that are enough for all of it, and not many more. The store counts its revisions; the small buckets are
        written to nowhere for it."""
        writer = Writer(_NullSink())
        for _ in self.write(writer, has_revisions=False):
            pause()
        return writer.page_count + max_pages(self._state.record_bytes, _REVISION_BYTES)

    def write(self, writer: Writer, has_revisions: bool = True) -> Iterator[None]:
        """Writes some hundred rows at each step."""
        for name in rows.ETCD_BUCKETS:
            with writer.bucket(name) as bucket:
                if name == b"key":
                    if has_revisions:
                        yield from self._write_records(bucket)
                elif name == b"meta":
                    bucket.put_all(list(meta_rows(self._state, self._conf_state, self._version)))
                elif name in (b"auth", b"cluster"):
                    bucket.put_all(sorted(self._adjusted_items(name).items()))
                else:
                    for items in self._chunks_of(name):
                        bucket.put_all(items)
                        yield
        writer.finish()

    def _write_records(self, bucket: BucketWriter) -> Iterator[None]:
        """Copy the revision rows, and raise `CorruptionError` unless they are as many as the store has counted."""
        # Rows beyond the current revision belong to a deletion that is still being prepared, and are not counted yet.
        end = rows.revision_row(self._state.revision + 1, 0)
        self.records_written = 0
        for items in _chunks(self._view, rows.REVISION, end):
            bucket.put_all(items)
            self.records_written += len(items)
            yield
        if self.records_written != self._state.record_count:
            raise self._view.report_corruption(
                f"a snapshot found {self.records_written} records, but the store counts {self._state.record_count}"
            )

    def _adjusted_items(self, name: bytes) -> dict[bytes, bytes]:
        """Return the few items of the bucket `auth` or `cluster`, as etcd needs them."""
        items = {key: value for chunk in self._chunks_of(name) for key, value in chunk}
        if name == b"auth":
            items.setdefault(*_INITIAL_AUTH_REVISION)
        elif self._version is not None and self._is_lowered:
            items[_CLUSTER_VERSION] = self._version
            items.pop(b"downgrade", None)  # Its target would be above the declared version.
        return items

    def _chunks_of(self, name: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        prefix = rows.bucket_prefix(name)
        return _chunks(self._view, prefix, prefix_end(prefix))


class _NullSink:
    """A file that keeps nothing."""

    def write(self, data: bytes, /) -> None: ...

    def seek(self, offset: int, /) -> None: ...


def meta_rows(state: rows.State, conf_state: bytes, cluster_version: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    """The items of `meta`, in order."""
    yield b"confState", conf_state
    yield b"consistent_index", state.applied_index.to_bytes(8, "big")
    if state.compaction_finished >= 0:
        yield b"finishedCompactRev", rows.revision_row(state.compaction_finished, 0)[1:]
    if state.compacted >= 0:
        yield b"scheduledCompactRev", rows.revision_row(state.compacted, 0)[1:]
    if cluster_version is not None and _release(cluster_version) >= _FIRST_WITH_STORAGE_VERSION:
        yield b"storageVersion", cluster_version
    yield b"term", state.applied_term.to_bytes(8, "big")


def _chunks(view: View, prefix: bytes, end: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the rows from `prefix` to `end` in chunks of bounded size, without the prefix."""
    low, start = prefix, len(prefix)
    while chunk := view.rows(low, end, SNAPSHOT_CHUNK_ROWS, SNAPSHOT_WRITE_BYTES):
        low = chunk[-1][0] + b"\x00"
        yield [(row[start:], value) for row, value in chunk]


def _lowered(version: bytes, readable_by: tuple[int, int] | None) -> bytes:
    if readable_by is None or _release(version) <= readable_by:
        return version
    return b"%d.%d.0" % readable_by


def _release(version: bytes) -> tuple[int, int]:
    """(major, minor) of a version's text; (0, 0) of one that is none."""
    parts = version.split(b".")
    return (int(parts[0]), int(parts[1])) if len(parts) > 1 and all(part.isdigit() for part in parts[:2]) else (0, 0)
