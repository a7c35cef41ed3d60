"""Records the clients' requests and responses in the linearizability checker and in the trace.

It also checks that a write which a leader change has failed is not applied afterwards.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from dualmode import errors
from dualmode.errors import Code, RpcError
from tests.judge.attribution import operation_number_of
from tests.judge.linearizability import Checker
from tests.judge.operations import Operation
from tests.judge.store import Changes
from tests.sim.trace import Trace, Violation

#: The errors that guarantee that a request had, and will have, no effect.
_REFUSALS = (Code.NOT_FOUND, Code.INVALID_ARGUMENT, Code.OUT_OF_RANGE, Code.RESOURCE_EXHAUSTED, Code.ALREADY_EXISTS)


class History:
    """All operations of a run."""

    def __init__(self, trace: Trace) -> None:
        self._trace = trace
        self.checker = Checker(trio.current_time)
        #: The operations that failed before their timeout and may have been applied by then, by number.
        self._failed_early: dict[int, Operation] = {}

    def record_revision(self, revision: int, changes: Changes) -> None:
        """Record a revision when the first member applies it. Raises Violation."""
        number = operation_number_of(changes)
        if number in self._failed_early:
            raise Violation(f"{self._failed_early[number]} was applied after it had failed, at revision {revision}")
        self.checker.record_revision(revision, changes)

    def begin(self, draw: Callable[[int], Any]) -> Operation:
        """Record that a client sends a request."""
        return self.checker.begin(draw)

    def done(self, operation: Operation, response: Any) -> None:
        """Record a response."""
        self.checker.done(operation, response)
        self._note(operation)

    def failed(self, operation: Operation, error: RpcError | None) -> None:
        """Record an error. None stands for a lost connection or a timeout."""
        is_refusal = error is not None and (error.code in _REFUSALS or error == errors.LEADER_CHANGED)
        if error == errors.TIMEOUT_LEADER_FAIL:  # Clients give up before the request timeout, so this came early.
            self._failed_early[operation.number] = operation
        self.checker.failed(operation, "" if error is None else error.message, is_refusal)
        self._note(operation)

    def _note(self, operation: Operation) -> None:
        kind = type(operation.request).__name__
        self._trace.note(operation.outcome.value, f"{operation.number} {kind} {operation.message}")
