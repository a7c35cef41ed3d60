"""Lease renewal over the LeaseKeepAlive stream, and the clock by which leases expire."""

from __future__ import annotations

import sys
import time
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import REQUIRE_LEADER, Cluster
from dualmode.client.core.link import CallStream
from dualmode.client.core.logger import LOGGER
from dualmode.client.status import NO_RESPONSE, CallError
from dualmode.errors import Code

_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"


def now() -> float:
    """Return a monotonic time that keeps running while the machine is suspended, as the cluster's clocks do."""
    if sys.platform == "win32" or not hasattr(time, "clock_gettime"):
        return time.monotonic()
    # Linux has a separate clock for this. On macOS CLOCK_MONOTONIC is one, although `time.monotonic` is not.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Renewals:
    """The repeated renewal of one lease on a stream that stays open."""

    def __init__(self, cluster: Cluster, lease_id: int, response_seconds: float) -> None:
        """A member that does not respond within `response_seconds` is abandoned."""
        self._cluster = cluster
        self._lease_id = lease_id
        self._response_seconds = response_seconds
        self._request = pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        self._stream: CallStream | None = None
        self._failures = 0

    async def renew(self, deadline: float) -> float | None:
        """Try once to renew the lease before `deadline`. Times are those of `now`.

        Return the new expiry time, 0 if the lease no longer exists, or None if the attempt failed.
        """
        try:
            if self._stream is None:
                self._stream = await self._cluster.stream(
                    _KEEP_ALIVE, REQUIRE_LEADER, timeout=max(0.0, deadline - now()), failures=self._failures
                )
            sent_at = now()
            self._stream.send(self._request)
            message = await self._stream.receive(min(self._response_seconds, max(0.0, deadline - sent_at)))
            if message is not None:
                self._failures = 0
                ttl_seconds = pb.LeaseKeepAliveResponse.FromString(message).TTL
                return sent_at + ttl_seconds if ttl_seconds > 0 else 0.0
            error = CallError(Code.UNAVAILABLE, "the server ended the stream")
        except TimeoutError:
            error = CallError(Code.DEADLINE_EXCEEDED, NO_RESPONSE)
        except CallError as failure:
            error = failure
        LOGGER.info("could not renew lease %x: %s", self._lease_id, error.message)
        self._failures += 1
        if self._stream is not None:
            self._cluster.note_failure(self._stream.server, self._stream.metadata, error)
        self.close()
        return None

    def close(self) -> None:
        """Cancel the stream. The next renewal opens another."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()


async def renewal(cluster: Cluster, lease_id: int, timeout: float | None = None) -> pb.LeaseKeepAliveResponse:
    """Renew a lease once. Raises CallError, with the code NOT_FOUND if the lease does not exist."""

    async def exchange(stream: CallStream, remaining_seconds: float) -> bytes:
        stream.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
        message = await stream.receive(remaining_seconds)
        if message is None:
            raise CallError(Code.UNAVAILABLE, "the server ended the stream without renewing the lease")
        return message

    metadata = REQUIRE_LEADER if len(cluster.servers) > 1 else ()
    response = pb.LeaseKeepAliveResponse.FromString(await cluster.read_stream(_KEEP_ALIVE, exchange, timeout, metadata))
    if response.TTL <= 0:
        raise CallError(Code.NOT_FOUND, errors.LEASE_NOT_FOUND.message)
    return response
