"""The requests of monitoring systems and administrators, which must not disturb anything else."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import httpx
import trio

from dualmode import AsyncClient
from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.errors import Code
from tests.campaigns.sim.program.applications.application import Application
from tests.campaigns.sim.program.liveness import RECOVERY_SECONDS, NotYetError, keep_trying
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.trace import Violation

_MEMBER_PAGES: Final = (
    ":2381/metrics",
    ":2381/readyz",
    ":2381/livez",
    ":2379/health",
    ":2379/version",
    ":2380/members",
)
#: More than a healthy cluster takes for the requests of `_add_or_remove_user`.
_USER_CHANGE_SECONDS: Final = 1.0
_PROXY_PAGES: Final = (":2379/proxy/metrics", ":2379/proxy/health", ":2379/proxy/endpoints", ":2379/health")


async def monitor(app: Application) -> None:
    """Request health checks and metrics, which succeed in a healthy cluster."""
    world, limits = app.world, httpx.Limits(max_keepalive_connections=0)
    async with httpx.AsyncClient(verify=False, trust_env=False, timeout=5, limits=limits) as http:
        while not app.shared.is_over:
            machine, began_at = app.rng.choice(world.servers), KERNEL.now
            has_own_pages = machine is world.proxy and world.plan.proxy_command[0] != "gateway"
            pages = _PROXY_PAGES if has_own_pages else (":2379/health",) if machine is world.proxy else _MEMBER_PAGES
            url = f"http://{machine.name}{app.rng.choice(pages)}"
            try:
                status: object = (await http.get(url)).status_code
            except httpx.TransportError as error:
                status = repr(error)
            world.trace.note("page", f"{url} {status}")
            if status == 500 or (status != 200 and app.history.is_settled(began_at)):
                raise Violation(f"{url} returned {status}")
            await trio.sleep(app.rng.expovariate(1))


async def maintain(app: Application) -> None:
    """Move the leadership, defragment, hash, save snapshots and manage leases and users."""
    world, rng = app.world, app.rng
    while not app.shared.is_over:
        await trio.sleep(rng.expovariate(1 / 2))
        with app.may_fail("maintenance"):
            async with world.client(rng.choice(world.members).url) as client:
                action, name = rng.randrange(6), f"guest{rng.randrange(2)}"
                if action == 0 and not app.history.is_settled(KERNEL.now + 10):
                    world.disturb()
                    await client.move_leader(rng.choice(await client.members()))
                elif action == 1:
                    await client.defragment(5)
                elif action == 2:
                    await client.call("/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest(), pb.HashKVResponse)
                    await client.call("/etcdserverpb.Maintenance/Hash", pb.HashRequest(), pb.HashResponse)
                elif action == 3:
                    await client.snapshot(f"{world.scratch}/{app.name}")
                elif action == 4:
                    for lease in (await client.leases())[:2]:
                        await client.lease_info(lease)
                else:
                    world.users_changed_until = max(world.users_changed_until, KERNEL.now + _USER_CHANGE_SECONDS)
                    try:
                        await _add_or_remove_user(client, name)
                    except CallError as error:
                        if error.code is not Code.FAILED_PRECONDITION:  # Another administrator may have been faster.
                            raise


async def _add_or_remove_user(client: AsyncClient, name: str) -> None:
    if name in await client.users.names():
        await client.users.change_password(name, "other")
        await client.users.roles_of(name)
        await client.users.remove(name)
        await client.users.remove_role(name)
    else:
        await client.users.add(name, "guest")
        await client.users.add_role(name)
        await client.users.grant_permission(name, name)
        await client.users.grant_role(name, name)
        await client.users.permissions_of(name)
        await client.users.revoke_permission(name, name)
        await client.users.revoke_role(name, name)


async def unregister_proxy(app: Application) -> None:
    """Revoke the lease of the proxy's registration. The proxy must register again, and list only itself."""

    async def registered_lease(other_than: int) -> int:
        found = [kv.lease async for kv in app.client.scan("proxies/")]
        urls = [url for member in await app.client.members() for url in member.client_urls]
        if len(found) > 1 or any("proxy" not in url for url in urls):
            raise Violation(f"the proxy has registered with the leases {found}, and lists {urls}")
        if found in ([], [other_than]) or len(urls) != 1:
            raise NotYetError(f"the leases are {found}, and the URLs {urls}")
        return found[0]

    lease_id = await keep_trying("the proxy does not register", RECOVERY_SECONDS, lambda: registered_lease(0))
    await trio.sleep(app.rng.uniform(0, app.world.plan.fault_seconds))
    with suppress(CallError):
        await app.client.revoke_lease(lease_id)
        await keep_trying("the proxy does not register again", RECOVERY_SECONDS, lambda: registered_lease(lease_id))
