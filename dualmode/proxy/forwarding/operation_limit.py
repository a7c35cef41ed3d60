"""The limit on the operations of a transaction that the proxy inspects or rewrites.

That work takes microseconds per operation in one step, and an operation can be as small as two bytes. The members'
`--max-txn-ops` is unknown here, so the limit is generous and grows with `--max-request-bytes`.
"""

from __future__ import annotations

from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb

#: One comparison or operation is allowed for this many bytes of the size limit: 16,384 by default.
_BYTES_PER_OPERATION: Final = 128


def most_operations(limit_bytes: int) -> int:
    """Return the limit on comparisons and operations that goes with a size limit."""
    return limit_bytes // _BYTES_PER_OPERATION


def check_operations(request: etcdserverpb.TxnRequest, limit_bytes: int) -> None:
    """Raise TOO_MANY_OPERATIONS if a transaction and its nested ones exceed the limit, without visiting the excess."""
    left = most_operations(limit_bytes)
    unvisited = [request]
    while unvisited:
        txn = unvisited.pop()
        left -= len(txn.compare) + len(txn.success) + len(txn.failure)
        if left < 0:
            raise errors.TOO_MANY_OPERATIONS
        unvisited += [one.request_txn for one in (*txn.success, *txn.failure) if one.HasField("request_txn")]
