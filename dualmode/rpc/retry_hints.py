"""The headers that tell a rate-limited client when to retry, and the error after which gRPC itself retries."""

from __future__ import annotations

from math import ceil
from typing import Final

from dualmode.errors import LimitReached, RpcError
from dualmode.http.heads import Pairs

#: The trailer that gRPC's retry logic obeys, in milliseconds. -1 means not to retry.
RETRY_PUSHBACK: Final = b"grpc-retry-pushback-ms"
#: The HTTP header, in whole seconds.
RETRY_AFTER: Final = b"retry-after"


def grpc_hints(error: RpcError) -> Pairs:
    """Return the retry trailer for an error, if it has one."""
    if not isinstance(error, LimitReached):
        return ()
    seconds = error.retry_after_seconds
    return ((RETRY_PUSHBACK, b"-1" if seconds is None else b"%d" % ceil(seconds * 1000)),)


def http_hints(error: RpcError) -> Pairs:
    """Return the `Retry-After` header for an error, if it has one."""
    if not isinstance(error, LimitReached) or error.retry_after_seconds is None:
        return ()
    return ((RETRY_AFTER, b"%d" % max(1, ceil(error.retry_after_seconds))),)


class UnstartedStreamError(RpcError):
    """The failure of a stream that has had no effect. Over gRPC it is sent as REFUSED_STREAM instead of a status."""
