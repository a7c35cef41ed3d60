"""The headers of gRPC requests. Identical headers are built and HPACK-encoded only once."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from dualmode import limits
from dualmode.http.heads import Fields
from dualmode.version import ETCD_VERSION

if TYPE_CHECKING:
    from dualmode.urls import Url

Metadata = Sequence[tuple[str, str]]
USER_AGENT: Final = (b"user-agent", b"dualmode")
#: etcd's Go client sends this field too. It tells a proxy that the client repeats a call after `status.UNSENT`.
API_VERSION_FIELD: Final = b"client-api-version"
_API_VERSION: Final = (API_VERSION_FIELD, ETCD_VERSION.rpartition(".")[0].encode())


class RequestHeads:
    """A cache of the request headers for one server."""

    def __init__(self, target: Url) -> None:
        self._target = target
        self._made: dict[tuple[str, tuple[tuple[str, str], ...], float | None], Fields] = {}

    def head(self, path: str, metadata: Metadata, timeout: float | None) -> Fields:
        """Return the headers for the method at `path`. `timeout`, in seconds, is sent as `grpc-timeout`."""
        key = (path, tuple(metadata), timeout)
        known = self._made.get(key)
        if known is not None:
            return known
        if len(self._made) >= limits.HTTP2_REMEMBERED_BLOCKS:
            self._made.clear()
        made = self._made[key] = Fields(*request_pairs(self._target, path, metadata, timeout), _API_VERSION)
        return made


def request_pairs(target: Url, path: str, metadata: Metadata, timeout: float | None) -> list[tuple[bytes, bytes]]:
    """Return the header fields of one request."""
    pairs = [
        (b":method", b"POST"),
        (b":scheme", b"https" if target.is_tls else b"http"),
        (b":path", path.encode()),
        (b":authority", authority(target)),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
        USER_AGENT,
    ]
    if timeout is not None:
        pairs.append((b"grpc-timeout", timeout_text(timeout)))
    return pairs + [(name.lower().encode(), value.encode()) for name, value in metadata]


def authority(target: Url) -> bytes:
    """Return the `:authority` of a server. For a Unix socket gRPC uses localhost."""
    return b"localhost" if target.is_unix else target.address.encode()


def timeout_text(seconds: float) -> bytes:
    """Format `grpc-timeout` as at most eight digits and a unit, rounded up so that the server never times out first."""
    for scale, unit in ((1_000_000, b"u"), (1000, b"m"), (1, b"S")):
        count = math.ceil(max(seconds, 0) * scale)
        if count < 100_000_000:
            return b"%d%s" % (count, unit)
    return b"99999999S"
