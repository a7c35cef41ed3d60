"""The requests that a peer rejects, and those that this member rejects: their responses and log messages."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

import trio

from dualmode.edge.mux import text_route
from dualmode.http.interface import RequestHead
from dualmode.http.routing import PeerIdentity, Route
from dualmode.peer.data_dir_identity import HEADER
from dualmode.peer.failures import Failure, FailureKind
from dualmode.peer.identity_headers import (
    CLUSTER,
    CLUSTER_MISMATCH,
    INCOMPATIBLE_VERSION,
    VERSION,
    addressee_of,
    refusal_of,
    sender_of,
)
from dualmode.peer.interface import MemberIdentity
from dualmode.runtime import conditions, log
from dualmode.runtime.conditions import Problem
from dualmode.runtime.log_limiter import LogLimiter

#: The minimum interval between log lines for one reason. Rejected peers retry ten times per second.
REFUSAL_LOG_INTERVAL_SECONDS: Final = 30.0

_log = log.get("rafthttp")


#: The body of the 412 response to a request that is addressed to a different member.
ADDRESSEE_MISMATCH: Final = "to field mismatch"
#: The start of the 412 response to a caller whose certificate is not admitted. etcd logs the body of that status.
_CERTIFICATE_REFUSED: Final = "TLS: "
#: By the body of a 412 response, which is part of etcd's protocol.
_FAILURES: Final = {
    CLUSTER_MISMATCH: Failure(
        "cluster ID mismatch: the peer belongs to another cluster. To join a cluster, run `member add`, and start with "
        "a new data directory and --initial-cluster-state existing. The members of a new cluster need the same "
        "--initial-cluster and --initial-cluster-token. With --cluster-hosts, check those hosts instead",
        FailureKind.OTHER_CLUSTER,
    ),
    INCOMPATIBLE_VERSION: Failure("incompatible version: upgrade the older of the two members", FailureKind.REJECTED),
    ADDRESSEE_MISMATCH: Failure(
        "another member responds at the peer's address. Either the peer was replaced and this member has not learned "
        "of it yet, or members were started with each other's data directories, or the cluster was restored from a "
        "backup since this member last ran",
        FailureKind.OTHER_MEMBER,
    ),
}


def is_removal_notice(status: int, text: str) -> bool:
    """Return whether an error response means that this member has been removed."""
    return status == 410 or (status == 403 and "removed member" in text)


def certificate_refusal(status: int, text: str) -> str:
    """Return the message for a response that refuses this member's certificate, or "" for any other response."""
    if status != 412 or not text.startswith(_CERTIFICATE_REFUSED):
        return ""
    return f"the peer refuses this member: {text.removeprefix(_CERTIFICATE_REFUSED).strip()[:500]}"


def describe_refusal(status: int, text: str) -> Failure | None:
    """Return the failure that an error response means, or None if the peer just does not know this member yet."""
    if status == 404:
        return None
    if refusal := certificate_refusal(status, text):
        return Failure(refusal, FailureKind.TLS)
    known = (failure for sign, failure in _FAILURES.items() if status == 412 and sign in text)
    return next(known, Failure(f"the peer rejected the request: {status} {text.strip()[:200]}", FailureKind.REJECTED))


class RefusingMux:
    """The whole peer port for a caller whose certificate is not admitted. It is told the reason, or of its removal."""

    def __init__(self, reason: str, is_from_removed: Callable[[RequestHead], bool] = lambda head: False) -> None:
        self._reason = reason.removeprefix(_CERTIFICATE_REFUSED)
        self._is_from_removed = is_from_removed

    def resolve(self, head: RequestHead, peer: PeerIdentity) -> Route:
        if self._is_from_removed(head):  # Its host is no longer a member's, and it exits only if it learns why.
            return text_route(410, "removed member\n")
        return text_route(412, f"{_CERTIFICATE_REFUSED}{self._reason}\n")


def is_from_removed(identity: MemberIdentity, is_removed: Callable[[int], bool], head: RequestHead) -> bool:
    """Return whether a removed member requests a stream from this one, and not from a cluster that it has replaced."""
    sender = sender_of(head)[0]
    return (
        is_removed(sender)
        and refusal_of(head, identity) is None
        and addressee_of(head) == b"%x" % identity.member_id
        and identity.data_dirs.conflict(sender, head.get(HEADER)) is None
    )


class RefusedRequests:
    """A rate-limited log of the requests rejected for their identity headers, as when two clusters meet."""

    def __init__(self, identity: MemberIdentity) -> None:
        self._identity = identity
        #: One limiter for each reason.
        self._warnings: dict[str, LogLimiter] = defaultdict(lambda: LogLimiter(1, REFUSAL_LOG_INTERVAL_SECONDS))

    def record(self, refusal: str, head: RequestHead) -> None:
        """Log a request that was rejected for `refusal`, unless that reason was logged recently."""
        sender, urls = sender_of(head)
        if refusal == CLUSTER_MISMATCH:
            evidence = (
                f"the member at {','.join(urls[:4])} keeps calling, but belongs to the cluster "
                f"{_printable(head.get(CLUSTER))} instead of {self._identity.cluster_id:x} (cluster ID mismatch)"
            )
            remedy = (
                "That cluster still lists this address. If the two are meant to be separate, run `dualmode ctl member "
                "remove` there. Otherwise one was started anew or restored alone, so diagnose both together"
            )
            conditions.recur(Problem.OTHER_CLUSTER, evidence, remedy, after_seconds=20.0)
        if self._warnings[refusal].take(trio.current_time()) is None:
            return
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
