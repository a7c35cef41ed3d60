"""The users of the tokens that were issued through any worker, in shared memory.

A client may log in on one connection and use the token on another immediately, so a message could arrive too late.
"""

from __future__ import annotations

import hashlib
import mmap
import secrets
import struct
import zlib
from typing import Final

#: With 10,000 tokens from one worker, one bucket in 70,000 overflows.
_BUCKETS: Final = 2048
_RECORDS_PER_WORKER: Final = 16
#: The token's digest, the CRC-32 of the digest and the name, and a name of up to 255 bytes.
_RECORD: Final = struct.Struct("16sI256p")


class SharedUsers:
    """A hash table in which each worker overwrites its own oldest record of a bucket. Create it before forking.

    There is no lock, because a worker could be killed while holding it. The checksum makes readers ignore a record that
    is partly written, or whose name did not fit.
    """

    def __init__(self, workers: int) -> None:
        self._workers = workers
        #: Keeps a client from predicting a digest, and so from choosing a name that contains a record.
        self._key = secrets.token_bytes(16)
        self._bucket_bytes = workers * _RECORDS_PER_WORKER * _RECORD.size
        self._records = mmap.mmap(-1, _BUCKETS * self._bucket_bytes)
        #: The next record to write, by bucket and worker.
        self._cursors = mmap.mmap(-1, _BUCKETS * workers)

    def write(self, index: int, cluster_id: int, token: str, user: str) -> None:
        """Record that a cluster issued `token` to `user` through worker `index`."""
        digest, bucket = self._locate(cluster_id, token)
        row, name = bucket * self._workers + index, user.encode()
        offset = (row * _RECORDS_PER_WORKER + self._cursors[row]) * _RECORD.size
        self._cursors[row] = (self._cursors[row] + 1) % _RECORDS_PER_WORKER
        _RECORD.pack_into(self._records, offset, digest, zlib.crc32(digest + name), name)

    def read(self, cluster_id: int, token: str) -> str | None:
        """Return the user of `token`, if this cluster is known to have issued it."""
        digest, bucket = self._locate(cluster_id, token)
        # `mmap.find` can read past the end of the mapping in Python 3.11.2 (python/cpython#105235).
        records = self._records[bucket * self._bucket_bytes : (bucket + 1) * self._bucket_bytes]
        offset = records.find(digest)
        if offset < 0:
            return None
        _, checksum, name = _RECORD.unpack_from(records, offset)
        return str(name, "utf-8") if zlib.crc32(digest + name) == checksum else None

    def _locate(self, cluster_id: int, token: str) -> tuple[bytes, int]:
        issued = cluster_id.to_bytes(8) + token.encode("utf-8", "surrogateescape")
        digest = hashlib.blake2b(issued, digest_size=16, key=self._key).digest()
        return digest, int.from_bytes(digest[:4]) % _BUCKETS
