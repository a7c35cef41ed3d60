"""Ask peers of 0.10.0 and earlier whether they have disk space, because their link heartbeats do not report it.

Otherwise a member that is short of space would refuse writes during a rolling upgrade, although a quorum has space.
Patroni, for one, does not change its endpoint after an error response.
"""

from __future__ import annotations

from typing import Final

import trio

from dualmode.member.replica.peers import Peers
from dualmode.member.replica.replica import Replica
from dualmode.runtime.waking import next_multiple

_CHECK_SECONDS: Final = 0.5


async def _ask_peers(replica: Replica, peers: Peers) -> None:
    """Update `QuorumSpace.peers_with_space`. The peers are asked only while this member lacks space."""
    with_space: set[int] = set()

    async def ask(voter: int) -> None:
        state = await peers.state_of(voter)
        if state is not None and state.has_space:
            with_space.add(voter)

    if not replica.free_space.has_space:
        async with trio.open_nursery() as nursery:
            for voter in replica.conf_state.voters:
                if voter != replica.node.id and peers.active_since(voter) is not None and peers.space_of(voter) is None:
                    nursery.start_soon(ask, voter)
    replica.quorum_space.peers_with_space = with_space


async def follow_unreported_space(replica: Replica, peers: Peers) -> None:
    """Keep `QuorumSpace.peers_with_space` current until cancelled."""
    while True:
        await trio.sleep_until(next_multiple(_CHECK_SECONDS))
        await _ask_peers(replica, peers)
