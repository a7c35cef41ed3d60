"""Conversion of exceptions from handlers into gRPC statuses and log lines."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import structlog

from dualmode.errors import Code, DualmodeError, RpcError, copy_of
from dualmode.http.interface import ErrorCode
from dualmode.http.routing import Link

_log: Final = structlog.get_logger("rpc")


def status_of(exception: BaseException, method: str) -> RpcError:
    """Return the status for an exception that a handler raised.

    Anything but an `RpcError` is logged with its traceback. A `DualmodeError` becomes UNKNOWN with its text, as in
    etcd. Any other exception becomes INTERNAL, without details.
    """
    if isinstance(exception, RpcError):
        return copy_of(exception)  # The traceback would form a cycle with the frame that keeps the status.
    _log.error("a call failed; this is a bug in dualmode, please report it", method=method, exc_info=exception)
    if isinstance(exception, DualmodeError):
        return RpcError(Code.UNKNOWN, str(exception))
    return RpcError(Code.INTERNAL, "internal error")


def abandon(link: Link, stream_id: int) -> None:
    """Log the exception that is being handled, and reset the stream whose output raised it. Never raises.

    Responses are sent from the apply path and other shared work, which one client's call must not stop.
    """
    _log.exception("a response failed; this is a bug in dualmode, please report it", peer=link.peer.address)
    with suppress(Exception):  # A connection that is broken as a whole is aborted at its next write or tick.
        link.reset_stream(stream_id, ErrorCode.INTERNAL_ERROR)


def status_of_group(group: BaseExceptionGroup[BaseException], method: str) -> RpcError:
    """Return the status for an exception group, preferring its first `RpcError`."""
    first = _first(group, RpcError) or _first(group, BaseException)
    assert first is not None
    return status_of(first, method)


def _first(exception: BaseException, kind: type[BaseException]) -> BaseException | None:
    if not isinstance(exception, BaseExceptionGroup):
        return exception if isinstance(exception, kind) else None
    found = (_first(inner, kind) for inner in exception.exceptions)
    return next((inner for inner in found if inner is not None), None)
