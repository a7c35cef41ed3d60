"""The only member of a new cluster sets the cluster version before it serves."""

from unittest.mock import AsyncMock, MagicMock

import trio

from dualmode.errors import Code, RpcError
from dualmode.member.peering import Peering


async def test_a_refused_cluster_version_is_retried_after_a_delay(autojump_clock):
    """A proposal can be refused without any wait, so an immediate retry would block the event loop."""
    peering, attempts = MagicMock(announcer=AsyncMock(), etcd_members=AsyncMock()), []
    membership = peering._replica.applier.membership
    membership.cluster_version, membership.__len__.return_value = None, 1

    async def announce_version(version):
        attempts.append(trio.current_time())
        if len(attempts) < 3:
            raise RpcError(Code.UNAVAILABLE, "refused")
        membership.cluster_version = version

    peering.announcer.announce_version = announce_version
    await Peering.announce(peering, "a", [])
    assert attempts[0] < attempts[1] < attempts[2]
