"""Does: asks for more time for a lease, once or again and again, at whatever member answers."""

from __future__ import annotations

import time
from typing import Any, Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import Server, Stream
from dualmode.client.core.logger import LOGGER
from dualmode.client.status import CallError
from dualmode.errors import Code

_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"

#: Unlike `time.monotonic` it goes on while the machine sleeps, as the cluster's clocks do. On macOS the plain one does.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """What the time of leases is told by here."""
    return time.clock_gettime(_CLOCK)


class Renewals:
    """Of one lease, on a stream that stays open."""

    def __init__(self, cluster: Cluster, lease_id: int, answer_seconds: float) -> None:
        """No answer in so many seconds is none."""
        self._cluster = cluster
        self._lease_id = lease_id
        self._answer_seconds = answer_seconds
        self._request = pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        self._stream: Stream | None = None
        self._server: Server | None = None

    async def ask(self, good_until: float) -> float | None:
        """Until when the lease is good now, a time of `now`; 0 when it has ended. None when nobody has answered, at the
        latest at `good_until`: the next time another member is asked."""
        error: CallError | None = None
        try:
            if self._stream is None:
                self._stream, self._server = await self._cluster.stream(
                    _KEEP_ALIVE, timeout=max(0.0, good_until - now())
                )
            asked_at = now()
            await self._stream.send(self._request)
            message = await self._stream.receive(min(self._answer_seconds, max(0.0, good_until - asked_at)))
            if message is not None:
                seconds = pb.LeaseKeepAliveResponse.FromString(message).TTL
                return float(asked_at + seconds) if seconds > 0 else 0.0
        except TimeoutError:
            pass
        except CallError as fault:
            error = fault
        LOGGER.info("lease %x was not renewed, trying again: %s", self._lease_id, error or "no answer")
        self.end()
        if self._server is not None:
            server, self._server = self._server, None
            await self._cluster.lost(server, error)
        return None

    def end(self) -> None:
        """Closes the stream."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()


async def renew(cluster: Cluster, lease_id: int) -> int:
    """Once. Gives the seconds that the lease is good for. Raises EtcdError NOT_FOUND when there is no such lease."""
    return int((await renewal(cluster, lease_id)).TTL)


async def renewal(cluster: Cluster, lease_id: int) -> Any:
    """The same with all that the server says: LeaseKeepAliveResponse."""

    async def ask(stream: Stream) -> bytes:
        await stream.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
        return await stream.receive(cluster.timeout) or b""

    answer: Any = pb.LeaseKeepAliveResponse.FromString(await cluster.read_stream(_KEEP_ALIVE, ask))
    if answer.TTL <= 0:
        raise CallError(Code.NOT_FOUND, errors.LEASE_NOT_FOUND.message)
    return answer
