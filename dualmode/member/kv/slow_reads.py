"""Does: times reads that may be long, and tells of those that were, in the words of etcd's log.

A read of one key is a lookup and is not timed; any other costs two readings of a clock.
"""

from __future__ import annotations

import time
from typing import Any, Final

from dualmode.api import etcdserverpb
from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.member.replica.trace import tell_slow
from dualmode.rpc.loop_monitor import LOOP_MONITOR
from dualmode.runtime import log

#: So much of a slow request is logged; the rest says little.
LOGGED_REQUEST_CHARACTERS: Final = 1000

_log = log.get("kv")

_RANGE: Final = "read-only range "
_TXN: Final = "read-only txn "


class SlowReads:
    """`threshold_seconds` is --warning-apply-duration. A read holds up the loop as an entry does when it is applied, so
    both are counted as slow applies."""

    def __init__(self, threshold_seconds: float, counters: ReplicaCounters) -> None:
        self._threshold_seconds = threshold_seconds
        self._counters = counters

    def after_range(self, began: float, request: Any, response: bytes) -> None:
        """A range has been answered. `began` is `time.perf_counter()` before it."""
        took = time.perf_counter() - began
        if took > self._threshold_seconds:
            self._log_slow(_RANGE, took, request, response)

    def after_txn(self, began: float, message: bytes, response: bytes) -> None:
        """The same for a transaction that only reads; `message` is the serialised request."""
        took = time.perf_counter() - began
        if took > self._threshold_seconds:
            self._log_slow(_TXN, took, etcdserverpb.TxnRequest.FromString(message), response)

    def _log_slow(self, prefix: str, took: float, request: Any, response: bytes) -> None:
        self._counters.slow_applies += 1
        text = " ".join(str(request).split())
        LOOP_MONITOR.note(took, request=prefix + text[:LOGGED_REQUEST_CHARACTERS], size_bytes=len(response))
        tell_slow(
            _log,
            took,
            self._threshold_seconds,
            prefix=prefix,
            request=text[:LOGGED_REQUEST_CHARACTERS],
            response=f"size:{len(response)}",
        )
