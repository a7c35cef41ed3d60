"""The interface to the store's metadata rows, which are named after etcd's bbolt buckets."""

from __future__ import annotations

from typing import Protocol


class BucketRows(Protocol):
    """Rows by bucket and key (`storage.mvcc.store.Store`). Writes belong to an apply batch and are atomic with it."""

    def bucket_put(self, bucket: bytes, key: bytes, value: bytes) -> None: ...

    def bucket_delete(self, bucket: bytes, key: bytes) -> None: ...

    def bucket_get(self, bucket: bytes, key: bytes) -> bytes | None: ...

    def bucket_rows(self, bucket: bytes) -> list[tuple[bytes, bytes]]: ...
