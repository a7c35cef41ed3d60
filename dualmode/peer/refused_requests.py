"""Does: tells the log of requests that are refused for what their headers say, as when two clusters meet."""

from __future__ import annotations

import math
from typing import Final

import trio

from dualmode.http.interface import RequestHead
from dualmode.peer.identity_headers import CLUSTER, CLUSTER_MISMATCH, VERSION, sender_of
from dualmode.peer.interface import PeerIdentity
from dualmode.runtime import log

#: The minimum interval between log lines for one reason. Rejected peers retry ten times per second.
REFUSAL_TOLD_SECONDS: Final = 30.0

_log = log.get("rafthttp")


class RefusedRequests:
    """A rate-limited log of the requests rejected for their identity headers, as when two clusters meet."""

    def __init__(self, identity: PeerIdentity) -> None:
        self._identity = identity
        #: When each reason was last logged.
        self._told_at: dict[str, float] = {}

    def tell(self, refusal: str, head: RequestHead) -> None:
        """Log a request that was rejected for `refusal`, unless that reason was logged recently."""
        now = trio.current_time()
        if now - self._told_at.get(refusal, -math.inf) < REFUSAL_TOLD_SECONDS:
            return
        self._told_at[refusal] = now
        sender, urls = sender_of(head)
        # Start-up scripts and alerts look for etcd's wording of the cluster ID mismatch.
        what = "request cluster ID mismatch" if refusal == CLUSTER_MISMATCH else f"refused a member: {refusal}"
        _log.warning(
            what,
            local_member_cluster_id=f"{self._identity.cluster_id:x}",
            remote_peer_cluster_id=_printable(head.get(CLUSTER)),
            remote_peer_server_version=_printable(head.get(VERSION)),
            remote_peer_id=f"{sender:x}",
            urls=[_printable(url.encode("latin-1")) for url in urls[:4]],
        )


def _printable(value: bytes | None) -> str:
    """Escape and truncate an untrusted header value for the log."""
    return ascii((value or b"").decode("latin-1")[:200])[1:-1]
