"""Records the clients' requests and responses in the linearizability checker and in the trace."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from dualmode.errors import Code, RpcError
from tests.judge.linearizability import Judge
from tests.judge.operations import Operation
from tests.sim.trace import Trace

#: The errors that guarantee that a request had, and will have, no effect.
_REFUSALS = (Code.NOT_FOUND, Code.INVALID_ARGUMENT, Code.OUT_OF_RANGE, Code.RESOURCE_EXHAUSTED, Code.ALREADY_EXISTS)


class History:
    """All operations of a run."""

    def __init__(self, trace: Trace) -> None:
        self._trace = trace
        self.judge = Judge(trio.current_time)

    def begin(self, draw: Callable[[int], Any]) -> Operation:
        """Record that a client sends a request."""
        return self.judge.begin(draw)

    def done(self, operation: Operation, response: Any) -> None:
        """Record a response."""
        self.judge.done(operation, response)
        self._note(operation)

    def failed(self, operation: Operation, error: RpcError | None) -> None:
        """Record an error. None stands for a lost connection or a timeout."""
        is_refusal = error is not None and error.code in _REFUSALS
        self.judge.failed(operation, "" if error is None else error.message, is_refusal)
        self._note(operation)

    def _note(self, operation: Operation) -> None:
        kind = type(operation.request).__name__
        self._trace.note(operation.ending.value, f"{operation.number} {kind} {operation.message}")
