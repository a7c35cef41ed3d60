"""A user with few permissions, who must gain nothing from the watches and cached reads of the others."""

from __future__ import annotations

from typing import Any, Final

import trio

from dualmode import AsyncClient, errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from tests.campaigns.linearizability.operations import brief
from tests.campaigns.sim.program.applications.application import Application
from tests.campaigns.sim.program.applications.cached import READS
from tests.campaigns.sim.program.applications.keys import FEW, MANY
from tests.campaigns.sim.program.certificates import common_name
from tests.campaigns.sim.program.history import WATCH
from tests.campaigns.sim.program.world import PASSWORD
from tests.campaigns.sim.trace import Violation

#: This user has access only to the keys in `FEW`.
LIMITED: Final = "limited"
_CACHE_SECONDS: Final = 5
_REFUSALS: Final = (errors.PERMISSION_DENIED.message, errors.USER_EMPTY.message)


async def add_limited_user(client: AsyncClient, namespace: bytes) -> None:
    """Add the user `LIMITED`, or finish adding it."""
    if LIMITED not in await client.users.names():
        await client.users.add(LIMITED, PASSWORD)
    if LIMITED not in await client.users.roles():
        await client.users.add_role(LIMITED)
    await client.users.grant_permission(LIMITED, namespace + FEW.low, prefix=True)
    await client.users.grant_role(LIMITED, LIMITED)


async def trespass(app: Application) -> None:
    """Read and watch as the limited user and without a token. Exactly the permitted requests must succeed."""
    if not app.world.has_auth:
        return
    async with app.world.client(*app.urls, user=LIMITED) as limited, AsyncClient(*app.urls) as tokenless:
        while not app.shared.is_over:
            client, user = app.rng.choice(((limited, LIMITED), (tokenless, common_name(app.world))))
            if app.rng.random() < 0.5:
                request, attempt = app.rng.choice(READS), _is_read_served
            else:
                low, high = app.rng.choice((FEW.bounds, MANY.bounds))
                flags = {name: app.rng.random() < 0.5 for name in ("prev_kv", "fragment", "progress_notify")}
                request, attempt = pb.WatchCreateRequest(key=low, range_end=high, **flags), _is_watch_served
            with app.may_fail("a request with few permissions"):
                is_served = await attempt(client, request)
                if is_served not in (None, user == "app" or (user == LIMITED and request.key.startswith(FEW.low))):
                    outcome = "served" if is_served else "refused"
                    raise Violation(f"{app.name}: {brief(request)} was {outcome} for the user {user}")
            await app.pause(3)
        if "cached" in app.world.plan.applications:
            with app.may_fail("a change of permissions"):
                await _lose_permission(app, limited)
    with app.may_fail("a change of a password"):
        await _lose_token(app)


async def _lose_token(app: Application) -> None:
    """Lose a token to a change of the password. Another login of the user must not keep it working for long."""
    world, user, request = app.world, app.name, pb.WatchCreateRequest(key=FEW.keys[0])
    async with world.client(*app.urls, user=user) as old, world.client(*app.urls, user=user) as new:
        with world.disturbed():
            async with world.client(world.members[0].url) as root:
                await root.users.add(user, PASSWORD)
                await root.users.grant_role(user, LIMITED)
                await old.get(FEW.keys[0])
                await root.users.change_password(user, PASSWORD)
        async with new.watch(FEW.keys[0]):
            await trio.sleep(_CACHE_SECONDS + 1)
            if await _is_watch_served(old, request):
                raise Violation(f"{app.name} can watch with a token that a new password has invalidated")


async def _lose_permission(app: Application, limited: AsyncClient) -> None:
    """Read a key, and lose the permission for it. The cache must not serve it for long."""
    world, key = app.world, app.name.encode()
    request = pb.RangeRequest(key=key, serializable=True)
    with world.disturbed():
        async with world.client(world.members[0].url) as root:
            await root.users.grant_permission(LIMITED, world.plan.namespace + key)
            await _is_read_served(limited, request)
            await root.users.revoke_permission(LIMITED, world.plan.namespace + key)
    for _ in range(_CACHE_SECONDS + 1):
        await trio.sleep(1)
        if not await _is_read_served(limited, request):
            return
    raise Violation(f"{app.name} can still read a key {_CACHE_SECONDS + 1} s after losing the permission")


async def _is_read_served(client: AsyncClient, request: Any) -> bool:
    try:
        await client.call("/etcdserverpb.KV/Range", request, pb.RangeResponse, repeatable=True)
    except CallError as error:
        if error.message not in _REFUSALS:
            raise
        return False
    return True


async def _is_watch_served(client: AsyncClient, request: Any) -> bool | None:
    """Return whether a watch is created, or None if its token is rejected. Raises TimeoutError."""
    stream = await client.cluster.stream(WATCH)
    try:
        stream.send(pb.WatchRequest(create_request=request).SerializeToString())
        response = pb.WatchResponse.FromString(await stream.receive(5))
    finally:
        stream.cancel()
    if "invalid auth token" in response.cancel_reason:
        client.cluster.forget_token(stream.metadata)
        return None
    return not response.canceled
