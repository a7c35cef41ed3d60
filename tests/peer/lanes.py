"""Batches of keep-alives through a `PeerClient`, without a lease service."""

from __future__ import annotations

import contextlib
import math

import trio

from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling
from dualmode.errors import PeerError
from dualmode.peer.client import PeerClient
from dualmode.peer.renewal_lane import RenewalLane


@contextlib.asynccontextmanager
async def lane_to(client: PeerClient, url: str, timeout_seconds: float = math.inf):
    """Yield a function that sends a batch on one lane, and returns its results, a `PeerError` or "timeout"."""
    sender, outcomes = trio.open_memory_channel(1)
    lane = RenewalLane(Polling(Flusher()), lambda lane, results: sender.send_nowait(results))

    async def work() -> None:
        while True:
            await lane.wait_for_batch()
            failure = "timeout"
            try:
                with lane.attempt(timeout_seconds):
                    await client.keep_alive(url, lane)
            except PeerError as error:
                failure = error
            if lane.lease_ids:
                lane.lease_ids = []
                sender.send_nowait(failure)

    def send(lease_ids: list[int]):
        lane.load(lease_ids, math.inf)
        return outcomes.receive()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lane.polling.run)
        nursery.start_soon(work, name="lane")
        yield send
        nursery.cancel_scope.cancel()


async def renew(client: PeerClient, url: str, lease_ids: list[int]) -> list[int]:
    """Return the results of one batch, or raise its `PeerError`."""
    async with lane_to(client, url) as send:
        outcome = await send(lease_ids)
    if isinstance(outcome, PeerError):
        raise outcome
    return outcome
