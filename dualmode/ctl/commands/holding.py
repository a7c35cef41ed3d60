"""Does: what `lock` and `elect` have in common: a turn at a name, which is ours until a signal comes or it is lost."""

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

#: All that would end us and that a program may take: what is held is given back first.
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
#: Who stands in line waits through elections and restarts, as long as they take.
PATIENCE_SECONDS: Final = 10_000_000

Signals = AsyncIterator[int]


@asynccontextmanager
async def held(
    session: ConcurrentSession, name: bytes, value: bytes, ttl_seconds: int
) -> AsyncIterator[tuple[Cluster, AsyncClaim, Signals]]:
    """The block begins when it is our turn. Signals that come are its to take."""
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
        session.warn(f"waiting for a member: none answers at {', '.join(session.endpoints)}")


async def _leave(session: ConcurrentSession, turn: AsyncClaim) -> None:
    """The next one has its turn at once, or, where no member takes that, when the lease ends."""
    with trio.move_on_after(session.options.command_timeout, shield=True) as limit:
        try:
            await turn.release()
        except CallError as error:
            session.warn(f"the next one has its turn within {turn.lease.ttl_seconds} s: {error.message}")
    if limit.cancelled_caught:
        session.warn(f"the next one has its turn within {turn.lease.ttl_seconds} s: no member answers")


async def until_signal(turn: AsyncClaim, signals: Signals) -> None:
    """Raises CommandError when the turn is lost before."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_fail_when_lost, turn)
        await anext(signals)
        nursery.cancel_scope.cancel()


async def _fail_when_lost(turn: AsyncClaim) -> None:
    await turn.wait_lost()
    raise CommandError("session expired")
