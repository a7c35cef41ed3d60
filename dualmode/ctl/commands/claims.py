"""Acquiring, holding and releasing a claim on a name, shared by the `lock` and `elect` commands.

They run on blocking sockets and threads, because scripts call `lock` often, and trio is slow to import.
"""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, Self

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import OneTimeEvent
from dualmode.client.recipes.acquisition import AsyncHold
from dualmode.client.recipes.locks import AsyncClaim
from dualmode.client.status import CallError
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session
from dualmode.ctl.output import keys as output
from dualmode.runtime.platform import existing_signals

#: Terminating signals that can be caught, so that the claim is released first.
_SIGNALS: Final = existing_signals("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
#: An effectively unlimited timeout, for calls that must outlast elections and restarts.
UNLIMITED_TIMEOUT_SECONDS: Final = 10_000_000
#: A claim that is acquired sooner than this needs no second connection for checking that a member responds.
_CHECK_DELAY_SECONDS: Final = 0.1


class _Signalled(BaseException):
    """The arrival of a terminating signal."""


class Signals:
    """A block in which the first terminating signal interrupts the main thread. Later ones cannot stop the clean-up."""

    def __enter__(self) -> Self:
        self._interrupts = True
        self._previous = {number: signal.signal(number, self._handle) for number in _SIGNALS}
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)
        if kind is _Signalled:
            raise CommandError("context canceled") from None

    def ignore(self) -> None:
        """Ignore signals for the rest of the block. Unlike SIG_IGN, this is not inherited by a child process."""
        self._interrupts = False

    def _handle(self, number: int, frame: object) -> None:
        if self._interrupts:
            self._interrupts = False
            raise _Signalled


@asynccontextmanager
async def held(
    session: Session, name: bytes, value: bytes, ttl_seconds: int
) -> AsyncIterator[tuple[Cluster, AsyncHold, Signals]]:
    """Acquire the claim on `name`, hold it during the block, and release it afterwards.

    A signal raises CommandError, unless the block ignores signals or waits for one.
    """
    cluster = session.cluster(BLOCKING_LINK)
    cluster.timeout = UNLIMITED_TIMEOUT_SECONDS
    with Signals() as signals:
        acquired = cluster.link.flag()
        cluster.link.start(partial(_warn_if_unresponsive, session, cluster, name, acquired))
        try:
            claim = await AsyncClaim(lambda: cluster, name, value, ttl_seconds).hold()
        finally:
            acquired.set()
        assert claim is not None, "the wait has no timeout"
        try:
            yield cluster, claim, signals
        finally:
            signals.ignore()
            await _release(session, claim)


def _timeout_seconds(session: Session) -> float:
    """Return --command-timeout as a timeout for one call, which must be positive."""
    return max(session.options.command_timeout, 0.001)


async def _warn_if_unresponsive(session: Session, cluster: Cluster, name: bytes, acquired: OneTimeEvent) -> None:
    """Warn if a read gets no response. The claim itself may also be slow because another client holds it."""
    if await acquired.wait(_CHECK_DELAY_SECONDS):
        return
    request, seconds = pb.RangeRequest(key=name + b"/", count_only=True), _timeout_seconds(session)
    try:
        await cluster.call("/etcdserverpb.KV/Range", request, pb.RangeResponse, repeatable=True, timeout=seconds)
    except CallError as error:
        if error.is_outage and not acquired.is_set():  # A refusal is a response.
            session.warn(f"waiting for a member: no response from {', '.join(session.endpoints)}")


async def _release(session: Session, claim: AsyncHold) -> None:
    """Release the claim. If that fails, warn that it will be released when its lease expires."""
    try:
        await claim.release(timeout=_timeout_seconds(session))
    except CallError as error:
        cause = "no member responded to the release" if error.is_outage else f"release failed ({error.message})"
        session.warn(f"{cause}; the lease expires within {claim.lease.ttl_seconds} s")


async def show_until_signal(session: Session, cluster: Cluster, claim: AsyncHold) -> None:
    """Print the claim's key and wait for a signal. Raises CommandError if the claim is lost first."""
    with suppress(_Signalled):
        session.show(output.format_range(await range_of(cluster, claim.key), session.options.hex))
        await claim.wait_lost()
        raise CommandError("session expired")
