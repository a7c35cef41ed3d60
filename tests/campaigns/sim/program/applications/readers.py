"""Clients that list, watch and mirror keys with the client's own resumption. They must see every change once."""

from __future__ import annotations

from typing import Any, Final

import trio

from dualmode import CompactedError
from dualmode.api import mvccpb
from tests.campaigns.linearizability.operations import brief
from tests.campaigns.sim.program.applications.application import Application
from tests.campaigns.sim.program.history import CHECKED
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import until
from tests.campaigns.sim.trace import Violation

_END: Final = CHECKED + b"\xff"


async def list_then_watch(app: Application) -> None:
    """List the keys in pages and watch from there, as Kubernetes does, with the client's own resumption."""
    while True:
        with app.may_fail("a list or its watch"):
            try:
                if await _list_then_watch(app):
                    return
            except CompactedError:
                app.history.check_compacted(f"the list or the watch of {app.name}")
                app.world.trace.note("compacted", app.name)
        await trio.sleep(0.3)


async def _list_then_watch(app: Application) -> bool:
    client, history = app.client, app.history
    revision = (await client.get_prefix(CHECKED, limit=1, keys_only=True)).revision
    found = [kv async for kv in client.scan(CHECKED, page_size=app.rng.choice((3, 10)), revision=revision)]
    await history.reach(revision)
    history.check_list(f"the list of {app.name}", found, CHECKED, _END, revision)
    async with client.watch(CHECKED, prefix=True, from_revision=revision + 1, previous=True) as watch:
        for _ in range(app.rng.choice((10, 100))):
            while history.store.revision <= revision:
                if app.shared.is_over:
                    return True
                await trio.sleep(0.1)
            revision += 1
            for key, is_delete, kv in history.store.changes_of(revision, CHECKED, _END):
                event, expected = await watch.next(), mvccpb.KeyValue.FromString(kv)
                got = (event.key, event.is_delete, event.kv.mod_revision, event.kv.value)
                if got != (key, is_delete, revision, expected.value):
                    raise Violation(f"{app.name} got {brief(event)}, expected {brief(expected)}")
                before = history.store.get(key, revision - 1)
                if not history.checker.may_be_compacted(revision - 1) and (
                    (event.previous and event.previous.value) != (before and before.value)
                ):
                    raise Violation(f"{app.name} got {brief(event)}, but the previous key is {brief(before)}")
    return False


async def mirror(app: Application) -> None:
    """Keep a mirror, which must equal the cluster's keys at the revision that it states, and report each change."""
    history, reported = app.history, {}

    def note_change(event: Any) -> None:
        if not event.is_delete:
            reported[event.key] = event.kv
        elif reported.pop(event.key, None) is None:
            KERNEL.abort(Violation(f"the mirror of {app.name} reported {brief(event)} for a key that it did not have"))

    while True:
        reported.clear()
        with app.may_fail("a mirror"):
            async with app.client.mirror(CHECKED, on_change=note_change) as keys:
                goal = None
                while goal is None or keys.revision < goal:
                    if app.shared.is_over and goal is None:
                        goal = max(
                            (kv.mod_revision for kv in history.store.between(CHECKED, _END, history.store.revision)),
                            default=0,
                        )
                    await keys.wait_for(keys.revision + 1, 1)
                    revision, copy = keys.revision, keys.copy()
                    await history.reach(revision)
                    history.check_list(f"the mirror of {app.name}", sorted(copy.values()), CHECKED, _END, revision)
                    await app.pause()
                if not await until(lambda: reported == keys.copy(), 1):
                    raise Violation(f"the changes that the mirror of {app.name} reported do not add up to its keys")
                return
        await trio.sleep(0.3)
