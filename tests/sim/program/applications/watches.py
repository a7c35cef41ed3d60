"""Clients that list and watch. Whatever fails in between, they must see every change exactly once, or a compaction."""

from __future__ import annotations

from itertools import count
from typing import Any, Final

import trio

from dualmode import CompactedError
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from tests.judge.operations import brief
from tests.sim.program.applications.application import Application
from tests.sim.program.applications.keys import FEW, MANY
from tests.sim.program.history import CHECKED, WATCH
from tests.sim.program.system.kernel import KERNEL
from tests.sim.trace import Violation
from tests.sim.watch_check import WatchCheck

_QUIET_KEY: Final = CHECKED + b"quiet"
#: Few ranges, so that a proxy shares them. The last key is too long for that.
_RANGES: Final = (FEW.bounds, FEW.bounds, MANY.bounds, (FEW.keys[0], b""), (_QUIET_KEY, b""), (_QUIET_KEY * 3000, b""))
_MOST_WATCHES: Final = 4
_END: Final = CHECKED + b"\xff"


async def watch_on_one_stream(app: Application) -> None:
    """Create and cancel watches on one stream, request their progress, and resume them when the stream fails."""
    watches = _Watches(app)
    while True:
        with app.may_fail("a watch"):
            if await watches.follow(await app.client.cluster.stream(WATCH)):
                return
        await trio.sleep(0.3)


class _Watches:
    """The watches of one client, by their IDs."""

    def __init__(self, app: Application) -> None:
        self._app = app
        self._checks: dict[int, WatchCheck] = {}
        self._ids = count(1)
        #: When each watch on the current stream was confirmed.
        self._created_at: dict[int, float] = {}

    async def follow(self, stream: Any) -> bool:
        """Return True once the run is over and every watch has caught up, or False to reconnect."""
        app, self._created_at = self._app, {}
        self._stream, goal, next_change_at = stream, None, 0.0
        try:
            for watch_id, check in self._checks.items():
                self._send(check.request(watch_id))
            while goal is None or any(check.next_revision <= goal for check in self._checks.values()):
                if KERNEL.now >= next_change_at:
                    next_change_at = KERNEL.now + app.rng.expovariate(1)
                    if app.shared.is_over:
                        goal = goal or app.history.store.revision
                        self._send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
                    elif app.rng.random() < 0.03:
                        return False
                    else:
                        self._change()
                try:
                    message = await stream.receive(max(0.001, next_change_at - KERNEL.now))
                except TimeoutError:
                    continue
                if message is None or not await self._take(pb.WatchResponse.FromString(message)):
                    return False
            return True
        finally:
            stream.cancel()

    def _send(self, request: Any) -> None:
        self._stream.send(request.SerializeToString())

    def _change(self) -> None:
        rng, history = self._app.rng, self._app.history
        if rng.random() < 0.2 and self._checks:
            self._send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
        elif len(self._checks) < _MOST_WATCHES:
            start = max(history.first_revision, history.store.revision - rng.choice((0, 0, 0, 5, 15))) + 1
            filters = rng.choice(((), (), (), (pb.WatchCreateRequest.NOPUT,)))
            watch_id = next(self._ids)
            self._checks[watch_id] = WatchCheck(history.store, *rng.choice(_RANGES), start, filters)
            self._send(self._checks[watch_id].request(watch_id))
        elif (watch_id := rng.choice(list(self._checks))) in self._created_at:
            del self._checks[watch_id]
            self._send(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch_id)))

    async def _take(self, response: Any) -> bool:
        """Check a response. Return False if the stream has become useless."""
        app, watch_id = self._app, response.watch_id
        if response.canceled and "invalid auth token" in response.cancel_reason:
            app.client.cluster.forget_token(self._stream.metadata)
            return False
        if response.created and not response.canceled:
            self._created_at[watch_id] = KERNEL.now
            return True
        await app.history.reach(response.header.revision)
        if watch_id == -1 and not response.canceled:  # The progress of all watches that were confirmed before it.
            for check in (self._checks[one] for one in self._created_at if one in self._checks):
                check.take(response)
        elif watch_id in self._checks:
            check = self._checks[watch_id]
            check.take(response, is_proxied=app.uses_proxy)
            app.world.trace.note("watch response", f"{app.name} {watch_id} {check.next_revision}")
            if response.canceled:
                # A watch from an old revision has caught up after a second.
                created_at = self._created_at.pop(watch_id, KERNEL.now)
                keeps_connections = app.world.plan.keeps_connections
                if KERNEL.now > created_at + 1 and keeps_connections and app.history.is_settled(KERNEL.now):
                    raise Violation(
                        f"{app.name}: an established watch was cancelled in a healthy cluster: {brief(response)}"
                    )
                watch_id = next(self._ids)
                self._checks[watch_id] = self._checks.pop(response.watch_id)
                self._send(check.request(watch_id))
        return True


async def list_then_watch(app: Application) -> None:
    """List the keys in pages and watch from there, as Kubernetes does, with the client's own resumption."""
    while True:
        with app.may_fail("a list or its watch"):
            try:
                if await _list_then_watch(app):
                    return
            except CompactedError:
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
    """Keep a mirror, which must equal the cluster's keys at the revision that it states."""
    history = app.history
    while True:
        with app.may_fail("a mirror"):
            async with app.client.mirror(CHECKED) as keys:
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
                return
        await trio.sleep(0.3)
