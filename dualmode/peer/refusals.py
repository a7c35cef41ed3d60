"""Log messages for requests that a peer rejects, and for those that this member rejects."""

from __future__ import annotations

from typing import Final

from dualmode.peer.identity_headers import CLUSTER_MISMATCH, INCOMPATIBLE_VERSION

#: The body of the 412 response to a request that is addressed to a different member.
ADDRESSEE_MISMATCH: Final = "to field mismatch"
_WORDS: Final = {
    CLUSTER_MISMATCH: (
        "cluster ID mismatch: it is of another cluster. Who joins one starts with --initial-cluster-state existing, "
        "and an empty data dir; members that begin one together need the same --initial-cluster and "
        "--initial-cluster-token"
    ),
    INCOMPATIBLE_VERSION: "incompatible version: one of the two is too old for the other. Update that one",
    ADDRESSEE_MISMATCH: (
        "another member answers at its address. It was replaced, and this member hears of that next; or members were "
        "started with each other's data dirs; or the cluster was restored from a backup since this member ran last, "
        "and does without its data dir"
    ),
}


def says_removed(status: int, text: str) -> bool:
    """Return whether an error response means that this member has been removed."""
    return status == 410 or (status == 403 and "removed member" in text)


def in_words(status: int, text: str) -> str:
    """Return the log message for an error response, or an empty string if the peer just does not know us yet."""
    if status == 404:
        return ""
    known = (words for sign, words in _WORDS.items() if status == 412 and sign in text)
    return next(known, f"it refuses us: {status} {text.strip()[:200]}")
