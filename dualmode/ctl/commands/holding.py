"""Acquiring, holding and releasing a claim on a name, shared by the `lock` and `elect` commands."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from dualmode.client.core.cluster import Cluster
from dualmode.client.recipes.locks import AsyncClaim
from dualmode.client.status import CallError
from dualmode.ctl.concurrent_session import ConcurrentSession
from dualmode.ctl.faults import CommandError

#: Terminating signals that can be caught, so that the claim is released first.
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
#: An effectively unlimited timeout, for calls that must outlast elections and restarts.
PATIENCE_SECONDS: Final = 10_000_000

Signals = AsyncIterator[int]


@asynccontextmanager
async def held(
    session: ConcurrentSession, name: bytes, value: bytes, ttl_seconds: int
) -> AsyncIterator[tuple[Cluster, AsyncClaim, Signals]]:
    """Acquire the claim on `name`, hold it during the block, and release it afterwards.

    Yields the cluster, the claim and the stream of incoming signals, which the block must handle.
    """
    with trio.open_signal_receiver(*_SIGNALS) as signals:
        async with session.connected() as cluster:
            cluster.timeout = PATIENCE_SECONDS
            turn = AsyncClaim(cluster, name, value, ttl_seconds)
            await _take(session, turn, signals)
            try:
                yield cluster, turn, signals
            finally:
                await _leave(session, turn)


async def _take(session: ConcurrentSession, turn: AsyncClaim, signals: Signals) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_give_up_at, signals)
        nursery.start_soon(_tell_of_silence, session, turn)
        await turn.take()
        nursery.cancel_scope.cancel()


async def _give_up_at(signals: Signals) -> None:
    await anext(signals)
    raise CommandError("context canceled")


async def _tell_of_silence(session: ConcurrentSession, turn: AsyncClaim) -> None:
    await trio.sleep(session.options.command_timeout)
    if not turn.key:
        session.warn(f"waiting for a member: no response from {', '.join(session.endpoints)}")


async def _leave(session: ConcurrentSession, turn: AsyncClaim) -> None:
    """Release the claim. If that fails, warn that it will be released when its lease expires."""
    with trio.move_on_after(session.options.command_timeout, shield=True) as limit:
        try:
            await turn.release()
        except CallError as error:
            session.warn(f"release failed ({error.message}); the lease expires within {turn.lease.ttl_seconds} s")
    if limit.cancelled_caught:
        session.warn(f"no member responded to the release; the lease expires within {turn.lease.ttl_seconds} s")


async def until_signal(turn: AsyncClaim, signals: Signals) -> None:
    """Wait for a signal. Raises CommandError if the claim is lost first."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_fail_when_lost, turn)
        await anext(signals)
        nursery.cancel_scope.cancel()


async def _fail_when_lost(turn: AsyncClaim) -> None:
    await turn.wait_lost()
    raise CommandError("session expired")
