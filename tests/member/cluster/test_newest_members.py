"""A dualmode leader with stubbed etcd 3.7 peers that respond as etcd's source specifies."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.errors import PeerError
from dualmode.member.cluster.version_monitor import VersionMonitor
from dualmode.member.server import MemberServer
from dualmode.member.state.downgrade import Downgrade
from tests.member.cluster.group import running_group


class FakePeerClient:
    """A `PeerClient` stub for version requests. `releases` maps peer URLs to releases, or None for no response."""

    def __init__(self, releases: dict[str, str | None]) -> None:
        self.releases = releases

    async def version(self, url: str) -> dict[str, str]:
        release = self.releases[url]
        if release is None:
            raise PeerError(f"{url}: no response")
        return {"etcdserver": release, "etcdcluster": "3.6.0", "storage": "3.6.0"}


async def cluster_version(leader: MemberServer, highest: str, *others: str | None) -> str | None:
    """Return the cluster version after the leader has checked members of these releases."""
    own_id = leader.replica.node.id
    urls = [url for member in leader.state.membership.members() if member.id != own_id for url in member.peer_urls]
    client: Any = FakePeerClient(dict(zip(urls, others, strict=True)))
    with trio.fail_after(20):
        await VersionMonitor(leader.replica, leader.state, client, leader.announcer, highest)._check()
    return leader.state.membership.cluster_version


@pytest.mark.slow
async def test_the_cluster_version_rises_with_all_members_and_falls_only_by_downgrade(tmp_path: Path) -> None:
    """`cluster_version` takes the leader's highest version, then the releases of its two peers."""
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        assert await cluster_version(leader, "3.6", "3.7.1", "3.7.1") == "3.6.0", "the leader itself reports 3.6"
        assert await cluster_version(leader, "3.7", "3.7.1", None) == "3.6.0", "one member's version is unknown"
        assert await cluster_version(leader, "3.7", "3.7.1", "3.6.14") == "3.6.0"
        assert await cluster_version(leader, "3.7", "3.7.1", "3.7.1") == "3.7.0"
        assert await cluster_version(leader, "3.6", "3.7.1", "3.6.14") == "3.7.0", "no downgrade was requested"

        downgrade: Downgrade = leader.state.downgrade
        leader.replica.applying.in_batch(lambda store: downgrade.set(True, "3.6.0"))
        assert await cluster_version(leader, "3.6", "3.7.1", "3.7.1") == "3.6.0"
        assert await cluster_version(leader, "3.6", "3.7.1", "3.6.14") == "3.6.0"
        assert downgrade.is_enabled, "a 3.7 member remains"
        assert await cluster_version(leader, "3.6", "3.6.14", "3.6.14") == "3.6.0"
        assert not downgrade.is_enabled
