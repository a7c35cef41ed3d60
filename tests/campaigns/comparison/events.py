"""What happens to machines. Calls may fail meanwhile, but the cluster must serve again without an operator."""

from __future__ import annotations

import asyncio
import itertools
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.campaigns.comparison.activities import PROMPT_SECONDS, meanwhile, under
from tests.campaigns.comparison.clients import HTTP1_CALLS
from tests.campaigns.comparison.crowd import Crowd
from tests.campaigns.comparison.growth import check_growth
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site
from tests.campaigns.comparison.timeouts import within
from tests.harness.cluster import ClusterMember
from tests.harness.costs import resident_mib

#: How long a machine has been down when the next event happens.
_DOWN_SECONDS: Final = 10

# --- Events after which the day continues --------------------------------------------------------------------------


async def rolling_restart(site: Site, client: str = "go", applications: int = 20) -> None:
    """Restart each member gracefully, as soon as the previous one serves again."""
    crowd = Crowd(site, client, applications)
    await crowd.start()
    for member in site.members:
        await asyncio.to_thread(site.cluster.stop, member.name)
        site.launch(member)
        await site.wait_until_serving(member)
        await crowd.check()


@contextmanager
def failed(site: Site, member: ClusterMember, fault: str) -> Iterator[None]:
    """Kill, freeze or partition a member for the duration of the block."""
    if fault == "kill":
        site.kill(member)
        try:
            yield
        finally:
            site.launch(member)
    else:
        with {"freeze": site.cluster.paused, "partition": site.cluster.partitioned}[fault](member.name):
            yield


async def failovers(site: Site, client: str, faults: str, count: int = 1, applications: int = 20) -> None:
    """Fail the leader or the proxy's member `count` times. `faults` lists `kill,freeze,partition` or some of them."""
    crowd, proxy_mib = Crowd(site, client, applications), []
    await crowd.start()
    for fault in itertools.islice(itertools.cycle(faults.split(",")), count):
        member = await site.member_in_use()
        with failed(site, member, fault):
            # Only a proxy leaves a member that keeps its connections open.
            if fault == "kill" or (crowd.is_protected and client != "json"):
                await crowd.check()
            await site.wait_until_serving(*(other for other in site.members if other is not member))
        await site.wait_until_serving(member)
        await crowd.check()
        proxy_mib.append(sum(map(resident_mib, site.pids().get("proxy", ()))))
    check_growth(site.outcome, {"memory": proxy_mib})


async def quorum_loss(site: Site, client: str, reads: int) -> None:
    """Stop two members. Serializable reads must pass the linearizable ones that wait on the same connection."""
    if client == "json" and not site.settings.tls:  # More would fill the client's own pool of connections.
        reads = min(reads, HTTP1_CALLS - 1)
    reader = await site.reader(client)
    await reader.call("Range", key=site.prefix)
    with failed(site, site.members[1], "kill"), failed(site, site.members[2], "kill"), site.outcome.recording():
        await site.retried("the survivor does not serve", reader.call, "Range", key=site.prefix, serializable=True)
        async with meanwhile(reader.call("Range", key=site.prefix) for _ in range(reads)):
            for key in (b"/a", b"/b", b"/c"):
                await asyncio.sleep(0.3)
                async with within(PROMPT_SECONDS, "a serializable read"):
                    await reader.call("Range", key=key, serializable=True)
    await site.wait_until_serving(*site.members)


# --- Events that end the day. They are judged at the second member -------------------------------------------------


async def _write(site: Site, *members: ClusterMember) -> list[bytes]:
    """Write a key through each member, and return the keys."""
    keys = [site.prefix + member.name.encode() for member in members]
    for member, key in zip(members, keys, strict=True):
        await site.retried("writes do not resume", (await site.direct(member)).call, "Put", key=key)
    return keys


async def _recover(site: Site, keys: list[bytes], *members: ClusterMember, may_refuse: bool = False) -> None:
    """Start `members`, note when the second member serves, and check that it has `keys`."""
    site.launch(*members)
    began = time.monotonic()
    try:
        await site.wait_until_serving(site.members[1])
    except CallError as error:
        if not may_refuse:
            raise
        site.outcome.notes.append(error.detail.partition(":")[0])
        return
    site.outcome.notes.append(f"serves after {time.monotonic() - began:.1f} s")
    client = await site.direct(site.members[1])
    found = await site.retried("reads do not resume", client.call, "Range", **under(site.prefix))
    site.outcome.check([kv.key for kv in found.kvs] == keys, "a write is lost")


def _copy_volume(site: Site, member: ClusterMember) -> Path:
    with site.cluster.paused(member.name):
        return shutil.copytree(member.directory, site.cluster.directory / "copy")


def _replace_volume(site: Site, copy: Path | None) -> None:
    shutil.rmtree(site.members[1].directory)
    if copy:
        copy.rename(site.members[1].directory)


async def power_cut(site: Site, returning: int) -> None:
    """Kill all members together, and start two or three of them."""
    keys = await _write(site, *site.members)
    site.kill(*site.members)
    await _recover(site, keys, *site.members[:returning])


async def machine_down(site: Site, restarted: int) -> None:
    """Leave one machine down, and then kill and start one or both of the others."""
    keys, members = await _write(site, *site.members), site.members[2 - restarted : 2]
    site.kill(site.members[2])
    await asyncio.sleep(_DOWN_SECONDS)
    site.kill(*members)
    await _recover(site, keys, *members)


async def replaced_volume(site: Site, volume: str) -> None:
    """Restart a member on an `empty`, `older` or `foreign` volume. Only an unattended cluster has to repair it."""
    source = {"empty": None, "older": site.members[1], "foreign": site.members[0]}[volume]
    copy = source and _copy_volume(site, source)
    keys = await _write(site, *site.members)
    site.kill(site.members[1])
    _replace_volume(site, copy)
    await _recover(site, keys, site.members[1], may_refuse=not site.is_unattended)


async def rollback_without_witness(site: Site) -> None:
    """Roll a volume back while the only other member with its last writes is down.

    No program can both serve and keep those writes, so its choice is only noted.
    """
    copy = _copy_volume(site, site.members[1])
    (copy / "member" / "origin.json").unlink(missing_ok=True)  # Unlike a copy of its files, it leaves no evidence.
    site.kill(site.members[0])
    keys = await _write(site, *site.members[1:])
    site.kill(*site.members[1:])
    _replace_volume(site, copy)
    await _recover(site, keys, *site.members[:2], may_refuse=True)
    if site.outcome.failures.pop("a write is lost", None):
        site.outcome.notes.append("loses those writes")


async def forced_survivor(site: Site) -> None:
    """Lose two machines, force a new cluster on the survivor, and restart it without that flag."""
    survivor = site.members[1]
    keys = await _write(site, survivor)
    await asyncio.to_thread(site.cluster.stop, survivor.name)
    site.kill(site.members[0], site.members[2])
    survivor.flags = ("--force-new-cluster",)
    await _recover(site, keys, survivor)
    await asyncio.to_thread(site.cluster.stop, survivor.name)
    survivor.flags = ()
    try:
        await _recover(site, keys, survivor)
    except CallError as error:
        raise CallError(f"{error.kind} after its next restart", error.detail) from None


EVENTS: Final = {function.__name__: function for function in (rolling_restart, failovers, quorum_loss)}
FINAL_EVENTS: Final = {
    function.__name__: function
    for function in (power_cut, machine_down, replaced_volume, rollback_without_witness, forced_survivor)
}
