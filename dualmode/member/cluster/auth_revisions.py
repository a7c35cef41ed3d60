"""Read the auth revisions of all members at one point of the log. No hash covers the users and roles.

To include an etcd member, this one must be able to read /metrics at its client URL with one of its own certificates.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import trio

from dualmode.errors import PeerError
from dualmode.member.cluster.peer_queries import from_any, query_peers
from dualmode.member.replica.replica import Replica
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member

#: How often, and how long apart, a peer is polled until it has applied what this member had applied.
_CATCH_UP_ATTEMPTS: Final = 10
_CATCH_UP_POLL_SECONDS: Final = 0.2


async def read_auth_revisions(
    replica: Replica, client: PeerClient, peers: list[Member]
) -> tuple[dict[int, int], dict[int, str]] | None:
    """Return the auth revisions of this member and of `peers`, and the errors of the peers without one, by ID.

    Return None if the users changed meanwhile, because the peers may have responded before or after that. Raises
    `RpcError` without a quorum.
    """
    accounts, own_id = replica.applier.accounts, replica.node.id
    own, index = accounts.revision, replica.store.applied_index
    revisions, failures = await query_peers(peers, lambda member: _auth_revision_of(client, member, index))
    await replica.pending.wait_until_readable()
    return (revisions | {own_id: own}, failures) if accounts.revision == own else None


def describe_difference(revisions: Mapping[int, int]) -> str:
    """Return the reason for an alarm about these auth revisions."""
    return "the auth revisions differ: " + ", ".join(f"{one:x} has {revisions[one]}" for one in sorted(revisions))


async def _auth_revision_of(client: PeerClient, member: Member, index: int) -> int:
    """Return the member's auth revision once it has applied `index`. Raises PeerError."""
    for _ in range(_CATCH_UP_ATTEMPTS):
        state = await from_any(member.peer_urls, client.state)
        if state is not None and state.auth_revision is not None:
            if state.applied_index >= index:
                return state.auth_revision
        # etcd shows both numbers only as metrics, and does not read them atomically: hence two requests, in order.
        elif await _metric_of(client, member, "etcd_server_proposals_applied_total") >= index:
            return await _metric_of(client, member, "etcd_debugging_auth_revision")
        await trio.sleep(_CATCH_UP_POLL_SECONDS)
    raise PeerError(f"it has not applied entry {index} yet")


async def _metric_of(client: PeerClient, member: Member, name: str) -> int:
    async def read(url: str) -> int:
        text = await client.metrics(url)
        # A client URL may lead elsewhere: to a load balancer, or to this host if it is the default, localhost.
        if f'\netcd_server_id{{server_id="{member.id:x}"}} 1' not in text:
            raise PeerError(f"{url}/metrics belongs to another server")
        found = re.search(rf"^{name} (\d+(?:\.\d+)?(?:e\+\d\d)?)$", text, re.MULTILINE)
        if found is None:
            raise PeerError(f"{url}/metrics has no {name}")
        return int(float(found[1]))

    return await from_any(member.client_urls, read)
