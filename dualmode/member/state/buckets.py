"""The interface to the store's metadata rows, which are named after etcd's bbolt buckets."""

from __future__ import annotations

from typing import Protocol


class BucketRows(Protocol):
    """Rows by bucket and key (`storage.mvcc.store.Store`). Writes belong to an apply batch and are atomic with it."""

    def bucket_put(self, bucket: bytes, key: bytes, value: bytes) -> None: ...

    def bucket_delete(self, bucket: bytes, key: bytes) -> None: ...

    def bucket_get(self, bucket: bytes, key: bytes) -> bytes | None: ...

    def bucket_rows(self, bucket: bytes) -> list[tuple[bytes, bytes]]: ...


class ScratchRows:
    """A copy of other `BucketRows` that keeps its changes in memory, for working out what entries would do."""

    def __init__(self, original: BucketRows | None = None) -> None:
        """Without `original`, the rows start empty."""
        self._original = original
        #: The changed rows by bucket and key. None stands for a deleted row.
        self._changes: dict[bytes, dict[bytes, bytes | None]] = {}

    def bucket_put(self, bucket: bytes, key: bytes, value: bytes) -> None:
        self._changes.setdefault(bucket, {})[key] = value

    def bucket_delete(self, bucket: bytes, key: bytes) -> None:
        self._changes.setdefault(bucket, {})[key] = None

    def bucket_get(self, bucket: bytes, key: bytes) -> bytes | None:
        changes = self._changes.get(bucket, {})
        if key in changes or self._original is None:
            return changes.get(key)
        return self._original.bucket_get(bucket, key)

    def bucket_rows(self, bucket: bytes) -> list[tuple[bytes, bytes]]:
        original = [] if self._original is None else self._original.bucket_rows(bucket)
        rows = {**dict(original), **self._changes.get(bucket, {})}
        return sorted((key, value) for key, value in rows.items() if value is not None)
