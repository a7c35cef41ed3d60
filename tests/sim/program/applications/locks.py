"""Clients that contend for locks and elections, with the client's recipes and with the members' services.

A client records the period in which it believes that it holds a lock. These periods must not overlap beyond the lock's
capacity, even if the holder was paused or partitioned.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import trio

from dualmode import CompactedError, Put
from dualmode.api import v3electionpb, v3lockpb
from dualmode.client.status import CallError
from tests.sim.program.applications.application import Application
from tests.sim.program.system.kernel import KERNEL
from tests.sim.trace import Violation

_TTL_SECONDS: Final = 3
_WAIT_SECONDS: Final = 4.0
#: The share of a lock that a reader takes. There are never this many.
_READER_SHARE: Final = 1 / 64


@dataclass
class Holding:
    """A period in which `holder` believed that it had `share` of the lock `name`."""

    name: str
    holder: str
    share: float
    began_at: float
    ended_at: float


def check_holders(holdings: list[Holding]) -> None:
    """Raise Violation if the holders of a lock ever exceeded its capacity."""
    for one in holdings:
        together = [
            other for other in holdings if other.name == one.name and other.began_at <= one.began_at < other.ended_at
        ]
        if sum(other.share for other in together) > 1:
            raise Violation(f"too many holders of one lock: {together}")


async def hold_locks(app: Application) -> None:
    """Take random locks for random times."""
    names = app.world.plan.fork("locks").sample(("lock", "election", "semaphore", "shared"), 2)
    while True:
        name, is_over = app.rng.choice(names), app.shared.is_over
        is_service = name in ("lock", "election") and app.rng.random() < 0.4
        with app.may_fail(f"the {name}"), suppress(TimeoutError):
            if await (_hold_by_service if is_service else _hold_by_recipe)(app, name) and is_over:
                return
        await app.pause(2)


async def _hold_by_recipe(app: Application, name: str) -> bool:
    client, options, share = app.client, {"ttl": _TTL_SECONDS, "timeout": _WAIT_SECONDS}, 1.0
    if name == "lock":
        lock = client.lock(name, **options)
    elif name == "election":
        lock = client.campaign(name, app.name, **options)
    elif name == "semaphore":
        lock, share = client.semaphore(name, 2, **options), 0.5
    else:
        both = client.read_write_lock(name, **options)
        lock, share = app.rng.choice(((both.read(), _READER_SHARE), (both.write(), 1.0)))
    # Both ways to take a lock yield a handle in a block.
    if (block := lock if app.rng.random() < 0.5 else await lock.hold(_WAIT_SECONDS)) is None:
        return False
    async with block as held:
        if name == "election":
            await held.proclaim(f"{app.name} at {KERNEL.now}")
        await _hold(app, name, share, lambda: held.is_held)
        if share == 1:
            await _write_fenced(app, name, held)
        await held.wait_lost(0.05)
    return True


async def _write_fenced(app: Application, name: str, held: Any) -> None:
    """Write on the condition that the lock is held, even if it is known to be lost. No successor may have written."""
    put = Put(f"fences/{name}", str(held.revision), previous=True)
    result = await app.client.transact(held.condition, then=[put])
    if result.succeeded and (before := result.responses[0].previous) and int(before.value) > held.revision:
        raise Violation(f"{app.name} wrote under {held}, after its successor of revision {before.text}")


async def _hold_by_service(app: Application, name: str) -> bool:
    async def call(method: str, request: Any, response_class: Any, **options: Any) -> Any:
        service = "/v3lockpb.Lock/" if name == "lock" else "/v3electionpb.Election/"
        return await app.client.call(service + method, request, response_class, **options)

    async with app.client.lease(_TTL_SECONDS) as lease:
        # Waiting is no failure, so the wait is cancelled instead of timing out.
        with trio.move_on_after(_WAIT_SECONDS) as waiting:
            if name == "lock":
                request = v3lockpb.LockRequest(name=b"lock", lease=lease.id)
                won = await call("Lock", request, v3lockpb.LockResponse, repeatable=True, timeout=60)
            else:
                request = v3electionpb.CampaignRequest(name=b"election", lease=lease.id, value=app.name.encode())
                won = await call("Campaign", request, v3electionpb.CampaignResponse, repeatable=True, timeout=60)
        if waiting.cancelled_caught:
            return False
        await _hold(app, name, 1.0, lambda: lease.is_alive)
        if name == "lock":
            await call("Unlock", v3lockpb.UnlockRequest(key=won.key), v3lockpb.UnlockResponse)
        else:
            request = v3electionpb.ProclaimRequest(leader=won.leader, value=b"leaving")
            await call("Proclaim", request, v3electionpb.ProclaimResponse)
            await call("Leader", v3electionpb.LeaderRequest(name=b"election"), v3electionpb.LeaderResponse)
            await call("Resign", v3electionpb.ResignRequest(leader=won.leader), v3electionpb.ResignResponse)
    return True


async def _hold(app: Application, name: str, share: float, is_held: Callable[[], bool]) -> None:
    holding = Holding(name, app.name, share, KERNEL.now, KERNEL.now)
    app.shared.holdings.append(holding)
    app.world.trace.note("acquired", f"{app.name} {name}")
    release_at = KERNEL.now + (0.1 if app.shared.is_over else app.rng.choice((0.1, 0.1, 1.0, 6.0)))
    while (now := KERNEL.now) < release_at:
        if not is_held():
            if app.history.is_settled(holding.began_at - _WAIT_SECONDS):
                raise Violation(f"{app.name} lost the {name} in a healthy cluster")
            return
        holding.ended_at = now
        await trio.sleep(0.05)


async def observe_election(app: Application) -> None:
    """Observe the election. Each reported leader must have been the oldest candidate at some revision, in order."""
    while not app.shared.is_over:
        with app.may_fail("an observer"), suppress(CompactedError):
            if app.rng.random() < 0.5:
                await _observe_by_recipe(app)
            else:
                await _observe_by_service(app)
        await trio.sleep(0.3)


async def _observe_by_recipe(app: Application) -> None:
    async with app.client.observe("election") as leaders:
        while not app.shared.is_over:
            with suppress(TimeoutError):
                await _check_leader(app, await leaders.next(1))


async def _observe_by_service(app: Application) -> None:
    stream = await app.client.cluster.stream("/v3electionpb.Election/Observe")
    try:
        stream.send(v3electionpb.LeaderRequest(name=b"election").SerializeToString(), is_last=True)
        while not app.shared.is_over:
            with suppress(TimeoutError):
                if (message := await stream.receive(1)) is None:
                    return
                await _check_leader(app, v3electionpb.LeaderResponse.FromString(message).kv)
    except CallError as error:
        app.client.cluster.note_failure(stream.server, stream.metadata, error)
        raise
    finally:
        stream.cancel()


async def _check_leader(app: Application, leader: Any) -> None:
    store, revision = app.history.store, max(leader.mod_revision, app.history.first_revision)
    while True:
        await app.history.reach(revision)
        candidates = store.between(b"election/", b"election0", revision)
        if not any(kv.key == leader.key for kv in candidates):
            raise Violation(f"{app.name} observed {leader.key!r} of revision {leader.mod_revision}, which never led")
        if min(candidates, key=lambda kv: kv.create_revision).key == leader.key:
            return
        revision += 1
