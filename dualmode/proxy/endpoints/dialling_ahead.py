"""Dialling endpoints in turn until one is healthy, such that a frozen one does not hold up the others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

import trio

from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import ProbedConnection
from dualmode.proxy.limits import DIALS
from dualmode.urls import Url


class Dialled(NamedTuple):
    """The result of `dial_in_turn`."""

    #: The first healthy connection, or else the open one whose endpoint comes first.
    best: ProbedConnection | None
    #: The errors of the failed dials, in the order of their endpoints.
    errors: list[PeerError]


async def dial_in_turn(
    targets: Iterable[Url], connect: Callable[[Url], Awaitable[ProbedConnection]], patience_seconds: float
) -> Dialled:
    """Dial one endpoint after another, and after `patience_seconds` all the remaining ones, until one is healthy.

    All connections but the best are closed.
    """
    results: dict[int, ProbedConnection | PeerError] = {}

    async def dial(position: int, target: Url, is_done: trio.Event) -> None:
        try:
            results[position] = opened = await connect(target)
            if not opened.info.problem:
                nursery.cancel_scope.cancel()
        except PeerError as error:
            results[position] = error
        is_done.set()

    patient_until = trio.current_time() + patience_seconds
    async with trio.open_nursery() as nursery:
        for position, target in enumerate(targets):
            nursery.start_soon(dial, position, target, is_done := trio.Event())
            with trio.move_on_at(patient_until):
                await is_done.wait()
    ordered = [results[position] for position in sorted(results)]
    usable = [one for one in ordered if isinstance(one, ProbedConnection) and one.connection.is_open]
    best = min(usable, key=lambda opened: bool(opened.info.problem), default=None)
    for opened in usable:
        if opened is not best:
            opened.connection.close()
    return Dialled(best, [one for one in ordered if isinstance(one, PeerError)])


def for_load_balancers(targets: Sequence[Url]) -> list[Url]:
    """Repeat `targets` if there are few, because a load balancer may send a dial to the very member that is frozen."""
    return list(targets) * max(1, DIALS // max(1, len(targets)))
