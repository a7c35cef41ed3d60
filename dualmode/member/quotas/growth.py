"""An upper bound for what a write adds to the prefixes that have a quota, computed before the write is proposed.

The branch that a transaction will take is not known yet, so the branch that adds more is counted. Deleting a single key
makes room only once, and only if the deletion runs whenever the puts do. Range deletions make no room.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from dualmode.member.quotas.usage import Usage, size_of
from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import DELETE_RANGE, PUT, TXN, Operation, Transaction

#: Added keys and bytes, by prefix.
Growth = dict[Usage, tuple[int, int]]


class GrowthEstimate:
    """The estimate for one request.

    `usages_of` returns the prefixes that contain a key, and `get` returns its KeyValue. `claimed` holds the keys that
    other writes in flight may delete; they are treated as absent.
    """

    def __init__(
        self, usages_of: Callable[[bytes], list[Usage]], get: Callable[[bytes], bytes | None], claimed: set[bytes]
    ) -> None:
        self._usages_of = usages_of
        self._get = get
        self._claimed = claimed
        #: The keys whose deletion was counted, in any branch.
        self.deleted: set[bytes] = set()

    def of_request(self, kind: int, request: Any) -> Growth:
        """Return the growth of a Put or a Txn. Other requests add nothing."""
        growth: Growth = {}
        if kind == requests.PUT and not request.ignore_value:
            self._add_put(growth, request.key, request.value, set())
        elif kind == requests.TXN:
            growth = self._of_transaction(request, set())
        return growth

    def _of_transaction(self, transaction: Transaction, written: set[bytes]) -> Growth:
        """`written` holds the keys that earlier operations may have changed, and is extended."""
        on_success, on_failure = set(written), set(written)
        if transaction.puts is None:
            success = self._of_branch(transaction.success, on_success)
        else:
            success = {}
            for key, value in transaction.puts:
                self._add_put(success, key, value, on_success)
        failure = self._of_branch(transaction.failure, on_failure)
        written |= on_success | on_failure
        return _maximum(success, failure)

    def _of_branch(self, operations: Iterable[Operation], written: set[bytes]) -> Growth:
        growth: Growth = {}
        for operation in operations:
            request = operation.request
            if operation.kind == PUT and not request.ignore_value:
                self._add_put(growth, request.key, request.value, written)
            elif operation.kind == DELETE_RANGE and not request.range_end:
                self._add_deletion(growth, request.key, written)
            elif operation.kind == TXN:
                for usage, (keys, size_bytes) in self._of_transaction(request, written).items():
                    _add(growth, usage, keys, size_bytes)
        return growth

    def _add_put(self, growth: Growth, key: bytes, value: bytes, written: set[bytes]) -> None:
        usages = self._usages_of(key)
        if usages:
            previous = self._replaced(key, written)
            size_bytes = len(key) + len(value) - size_of(previous)
            for usage in usages:
                _add(growth, usage, int(previous is None), size_bytes)

    def _add_deletion(self, growth: Growth, key: bytes, written: set[bytes]) -> None:
        usages = self._usages_of(key)
        previous = self._replaced(key, written) if usages else None
        if previous is not None:
            self.deleted.add(key)
            for usage in usages:
                _add(growth, usage, -1, -size_of(previous))

    def _replaced(self, key: bytes, written: set[bytes]) -> bytes | None:
        """Return the KeyValue that a write to `key` frees, unless another operation has already counted it."""
        if key in written or key in self._claimed:
            return None
        written.add(key)
        return self._get(key)


def _add(growth: Growth, usage: Usage, keys: int, size_bytes: int) -> None:
    before = growth.get(usage, (0, 0))
    growth[usage] = before[0] + keys, before[1] + size_bytes


def _maximum(one: Growth, other: Growth) -> Growth:
    found: Growth = {}
    for usage in {**one, **other}:
        (keys, size_bytes), (other_keys, other_bytes) = one.get(usage, (0, 0)), other.get(usage, (0, 0))
        found[usage] = max(keys, other_keys), max(size_bytes, other_bytes)
    return found
