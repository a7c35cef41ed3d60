"""Split operations into transactions that fit a member's limits."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from dualmode.api import etcdserverpb as pb

#: The encoding overhead of an operation in a transaction: its tag and length.
_FRAME_BYTES: Final = 5


def batches(operations: Iterable[pb.RequestOp], max_count: int, max_bytes: int) -> Iterator[list[pb.RequestOp]]:
    """Split `operations`, in order, into batches of at most `max_count` operations and `max_bytes` bytes.

    An oversized operation gets a batch of its own, since the destination may have a higher limit.
    """
    batch: list[pb.RequestOp] = []
    batch_bytes = 0
    for operation in operations:
        size_bytes = operation.ByteSize() + _FRAME_BYTES
        if batch and (len(batch) == max_count or batch_bytes + size_bytes > max_bytes):
            yield batch
            batch, batch_bytes = [], 0
        batch.append(operation)
        batch_bytes += size_bytes
    if batch:
        yield batch
