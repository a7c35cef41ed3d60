"""The storage quota (`--quota-backend-bytes`) and the estimated cost of a request.

As in etcd, the quota is checked twice. Before proposing, an oversized request is refused and has no effect. When it is
applied, it takes effect anyway, because members must not diverge, but the client gets a no-space error. Both cases
raise the NOSPACE alarm, which blocks further growth until an operator frees space and disarms it.
"""

from __future__ import annotations

import sys
from typing import Final

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import PUT, TXN, Operation, Transaction
from dualmode.member.state.requests import Request

#: The fraction of the quota at which a warning is logged.
QUOTA_WARNING_SHARE: Final = 0.8

#: etcd's estimates for the overhead of a record and for the size of a lease.
_PUT_OVERHEAD_BYTES: Final = 256
_LEASE_BYTES: Final = 64
#: The highest possible cost per request byte. A put takes more than 4 bytes, which bounds its share of the overhead.
_MOST_PER_BYTE: Final = 1 + _PUT_OVERHEAD_BYTES // 4


def cost_bytes(request: Request, counts_nested: bool = True) -> int:
    """Return the most that a request can add to the store, or 0 if it adds nothing.

    etcd counts nested transactions since 3.5.33, 3.6.14 and 3.7.1.
    """
    if isinstance(request, requests.PUT_TYPES):
        return _PUT_OVERHEAD_BYTES + len(request.key) + len(request.value)
    if isinstance(request, Transaction):
        return _txn_cost(request, counts_nested)
    return _LEASE_BYTES if isinstance(request, etcdserverpb.LeaseGrantRequest) else 0


def _txn_cost(transaction: Transaction, counts_nested: bool) -> int:
    """Return the cost of the more expensive branch."""
    return max(_branch_cost(transaction.success, counts_nested), _branch_cost(transaction.failure, counts_nested))


def _branch_cost(branch: list[Operation], counts_nested: bool) -> int:
    cost = 0
    for operation in branch:
        if operation.kind == PUT:
            cost += cost_bytes(operation.request)
        elif operation.kind == TXN and counts_nested:
            cost += _txn_cost(operation.request, counts_nested)
    return cost


class Quota:
    """The maximum size of the store. A `limit_bytes` of None means no quota."""

    __slots__ = ("_warning_bytes", "always_fits_below_bytes", "has_warned", "limit_bytes")

    def __init__(self, limit_bytes: int | None, max_request_bytes: int = limits.MAX_REQUEST_BYTES) -> None:
        self.limit_bytes = limit_bytes
        #: Below this size any request fits, so `has_capacity` can be skipped.
        self.always_fits_below_bytes = (
            sys.maxsize if limit_bytes is None else limit_bytes - _MOST_PER_BYTE * max_request_bytes
        )
        self._warning_bytes = None if limit_bytes is None else int(limit_bytes * QUOTA_WARNING_SHARE)
        #: Whether the store was close to its quota at the last check.
        self.has_warned = False

    def has_capacity(self, size_bytes: int, request: Request) -> bool:
        """Return whether a store of `size_bytes` has room for the request."""
        if self.limit_bytes is None or size_bytes < self.always_fits_below_bytes:
            return True
        cost = cost_bytes(request)
        return cost == 0 or size_bytes + cost < self.limit_bytes

    def is_to_warn(self, size_bytes: int) -> bool:
        """Return True once each time the store grows past the warning threshold."""
        if self._warning_bytes is None:
            return False
        is_close = size_bytes >= self._warning_bytes
        is_news = is_close and not self.has_warned
        self.has_warned = is_close
        return is_news


#: No quota.
UNLIMITED: Final = Quota(None)
