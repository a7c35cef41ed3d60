"""Acquiring, holding and releasing a claim on a name, shared by the `lock` and `elect` commands."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.recipes.locks import AsyncClaim
from dualmode.client.status import CallError
from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
from dualmode.runtime.platform import existing_signals

#: Terminating signals that can be caught, so that the claim is released first.
_SIGNALS: Final = existing_signals("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
#: An effectively unlimited timeout, for calls that must outlast elections and restarts.
UNLIMITED_TIMEOUT_SECONDS: Final = 10_000_000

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
            cluster.timeout = UNLIMITED_TIMEOUT_SECONDS
            claim = AsyncClaim(lambda: cluster, name, value, ttl_seconds)
            await _acquire(session, cluster, name, claim, signals)
            try:
                yield cluster, claim, signals
            finally:
                await _release(session, claim)


async def _acquire(
    session: ConcurrentSession, cluster: Cluster, name: bytes, claim: AsyncClaim, signals: Signals
) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_on_signal, signals)
        nursery.start_soon(_warn_if_unresponsive, session, cluster, name)
        await claim.take()
        nursery.cancel_scope.cancel()


async def _cancel_on_signal(signals: Signals) -> None:
    await anext(signals)
    raise CommandError("context canceled")


async def _warn_if_unresponsive(session: ConcurrentSession, cluster: Cluster, name: bytes) -> None:
    """Warn if a read gets no response. The claim itself may also be slow because another client holds it."""
    request = pb.RangeRequest(key=name + b"/", count_only=True)
    with trio.move_on_after(session.options.command_timeout) as limit, suppress(CallError):  # A refusal is a response.
        await cluster.call("/etcdserverpb.KV/Range", request, pb.RangeResponse, repeatable=True)
    if limit.cancelled_caught:
        session.warn(f"waiting for a member: no response from {', '.join(session.endpoints)}")


async def _release(session: ConcurrentSession, claim: AsyncClaim) -> None:
    """Release the claim. If that fails, warn that it will be released when its lease expires."""
    with trio.move_on_after(session.options.command_timeout, shield=True) as limit:
        try:
            await claim.release()
        except CallError as error:
            session.warn(f"release failed ({error.message}); the lease expires within {claim.lease.ttl_seconds} s")
    if limit.cancelled_caught:
        session.warn(f"no member responded to the release; the lease expires within {claim.lease.ttl_seconds} s")


async def until_signal(claim: AsyncClaim, signals: Signals) -> None:
    """Wait for a signal. Raises CommandError if the claim is lost first."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_fail_when_lost, claim)
        await anext(signals)
        nursery.cancel_scope.cancel()


async def _fail_when_lost(claim: AsyncClaim) -> None:
    await claim.wait_lost()
    raise CommandError("session expired")
