"""Decides: what a member tells the others of itself, and the JSON of that. Beyond etcd's peer protocol: members of etcd
have no such pages."""

from __future__ import annotations

import base64
from dataclasses import dataclass
from typing import Any, Final

#: Paths on the peer listener.
STATE_PATH: Final = "/dualmode/state"
WATCHES_PATH: Final = "/dualmode/watches"

_NUMBERS: Final = ("applied_index", "size_bytes", "in_use_bytes", "quota_bytes")


@dataclass(frozen=True, slots=True)
class MemberState:
    """How far a member is, and what it holds. A quota of 0 is none."""

    version: str
    applied_index: int
    size_bytes: int
    in_use_bytes: int
    quota_bytes: int
    #: As of `applied_index`. None from releases that do not report it.
    auth_revision: int | None = None

    def to_json(self) -> dict[str, Any]:
        """For the peer page."""
        return {
            "version": self.version,
            "applied_index": self.applied_index,
            "size_bytes": self.size_bytes,
            "in_use_bytes": self.in_use_bytes,
            "quota_bytes": self.quota_bytes,
            "auth_revision": self.auth_revision,
        }

    @classmethod
    def from_json(cls, fields: Any) -> MemberState:
        """Raises ValueError, KeyError or TypeError for what is none."""
        index, size, in_use, quota = (int(fields[name]) for name in _NUMBERS)
        auth_revision = None if fields.get("auth_revision") is None else int(fields["auth_revision"])
        return cls(str(fields["version"]), index, size, in_use, quota, auth_revision)


@dataclass(frozen=True, slots=True)
class ClientWatches:
    """Watches of one client on one interval. `user` is empty where nobody has logged in."""

    client: str
    user: str
    key: bytes
    #: As in a request: empty for one key, a zero byte for all from the key on.
    range_end: bytes
    count: int
    #: Some of them have not heard of everything yet: the client reads slowly, or began far back.
    is_behind: bool

    def to_json(self) -> dict[str, Any]:
        """For the peer page, and the page for browsers."""
        return {
            "client": self.client,
            "user": self.user,
            "key": base64.b64encode(self.key).decode(),
            "range_end": base64.b64encode(self.range_end).decode(),
            "count": self.count,
            "is_behind": self.is_behind,
        }

    @classmethod
    def from_json(cls, fields: Any) -> ClientWatches:
        """Raises ValueError, KeyError or TypeError for what is none."""
        key, range_end = (base64.b64decode(fields[name], validate=True) for name in ("key", "range_end"))
        is_behind = bool(fields["is_behind"])
        return cls(str(fields["client"]), str(fields["user"]), key, range_end, int(fields["count"]), is_behind)
