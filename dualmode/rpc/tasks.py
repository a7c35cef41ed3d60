"""Running a call's task in a cancel scope, and converting its outcome to a status."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.rpc.handler_errors import status_of_group


def scope_for(timeout_seconds: float | None) -> trio.CancelScope:
    """Return a cancel scope whose deadline is `timeout_seconds` from now, or that has none."""
    return trio.CancelScope(deadline=math.inf if timeout_seconds is None else trio.current_time() + timeout_seconds)


async def run_call(
    scope: trio.CancelScope, method: str, function: Callable[..., Awaitable[Any]], *args: Any
) -> RpcError | None:
    """Run `function` in `scope`, and return None on success or else the call's error.

    An expired scope gives DEADLINE_EXCEEDED, and a cancelled one CANCELLED. Only cancellation from an outer scope
    propagates.
    """
    error: RpcError | None = None
    try:
        with scope:
            await function(*args)
            return None
    except* Exception as group:
        error = status_of_group(group, method)
    if error is None:
        is_late = trio.current_time() >= scope.deadline
        error = errors.DEADLINE_EXCEEDED() if is_late else errors.REQUEST_CANCELED()
    return error
