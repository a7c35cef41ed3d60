"""The HTTP headers that identify a member, and the compatibility checks on them.

The checks follow etcd rafthttp's `checkVersion` and `checkClusterCompatibilityFromHeader`.
"""

from __future__ import annotations

from typing import Final

from dualmode.http.interface import Pairs, RequestHead
from dualmode.peer.data_dir_identity import HEADER, release_in
from dualmode.peer.interface import MemberIdentity
from dualmode.version import OLDEST_PEER

CLUSTER: Final = b"x-etcd-cluster-id"
VERSION: Final = b"x-server-version"
_FROM: Final = b"x-server-from"
_MINIMUM: Final = b"x-min-cluster-version"
_URLS: Final = b"x-peerurls"
_TO: Final = b"x-raft-to"

INCOMPATIBLE_VERSION: Final = "incompatible version"
CLUSTER_MISMATCH: Final = "cluster ID mismatch"
_HEX_DIGITS: Final = b"0123456789abcdefABCDEF"
#: The version assumed for a sender that reports none, which predates these headers.
_UNKNOWN_VERSION: Final = (2, 0)


def request_fields(identity: MemberIdentity, to: int | None = None) -> list[tuple[str, str]]:
    """Return the identity headers of a request. Stream requests also name the recipient `to`."""
    fields = [
        ("X-Server-From", f"{identity.member_id:x}"),
        ("X-Server-Version", identity.server_version),
        ("X-Min-Cluster-Version", identity.min_cluster_version),
        ("X-Etcd-Cluster-ID", f"{identity.cluster_id:x}"),
        ("X-PeerURLs", ",".join(identity.peer_urls)),
    ]
    return fields if to is None else [*fields, ("X-Raft-To", f"{to:x}")]


def response_fields(identity: MemberIdentity, with_version: bool = False) -> Pairs:
    """Return the identity headers of a response."""
    fields: Pairs = ((CLUSTER, b"%x" % identity.cluster_id),)
    return (*fields, (VERSION, identity.server_version.encode())) if with_version else fields


def release_of(version: bytes | str | None) -> tuple[int, int]:
    """Return the major and minor number of `version`. A missing or invalid one is treated as very old."""
    if version is None:
        return _UNKNOWN_VERSION
    text = version.decode("latin-1") if isinstance(version, bytes) else version
    parts = text.split(".")
    # isdigit alone also accepts superscripts, which int rejects.
    if len(text) > 64 or len(parts) < 2 or not all(part.isascii() and part.isdigit() for part in parts[:2]):
        return _UNKNOWN_VERSION
    return int(parts[0]), int(parts[1])


def is_before(version: str, major: int, minor: int, patch: int) -> bool:
    """Return whether `version`, such as "3.5.1", precedes the given release. An invalid version always does."""
    rest = version.split(".")[2:3]
    digits = rest[0].partition("-")[0] if rest else ""
    return (*release_of(version), int(digits) if digits.isascii() and digits.isdigit() else 0) < (major, minor, patch)


def is_outdated(header: bytes | None) -> bool:
    """Return whether a data directory header names a release before `OLDEST_PEER`, or none. etcd sends no header."""
    release = release_in(header)
    return release is not None and (not release or release_of(release) < release_of(OLDEST_PEER))


def refusal_of(head: RequestHead, identity: MemberIdentity) -> str | None:
    """Return etcd's reason for rejecting the request with status 412, or None if it is acceptable."""
    if release_of(head.get(VERSION)) < release_of(identity.min_cluster_version):
        return INCOMPATIBLE_VERSION
    if release_of(head.get(_MINIMUM)) > release_of(identity.server_version) or head.get(_MINIMUM) is None:
        return INCOMPATIBLE_VERSION
    if head.get(CLUSTER) != b"%x" % identity.cluster_id:
        return CLUSTER_MISMATCH
    return INCOMPATIBLE_VERSION if is_outdated(head.get(HEADER)) else None


def sender_of(head: RequestHead) -> tuple[int, tuple[str, ...]]:
    """Return the sender's ID and peer URLs, which are 0 and empty if the request omits them."""
    urls = (head.get(_URLS) or b"").decode("latin-1")
    return parse_id(head.get(_FROM)) or 0, tuple(url for url in urls.split(",") if url)


def addressee_of(head: RequestHead) -> bytes | None:
    """Return the ID of the member to which a stream request is addressed, in hexadecimal."""
    return head.get(_TO)


def parse_id(text: bytes | None) -> int | None:
    """Parse a hexadecimal member ID, or return None if it is invalid."""
    if not text or len(text) > 16 or text.strip(_HEX_DIGITS):
        return None
    return int(text, 16)
