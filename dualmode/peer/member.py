"""The description of a cluster member, and its JSON form.

The JSON is etcd's, because it appears in log entries (`ConfChange.context`), on the peer port and in snapshots.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from dualmode.api import etcdserverpb
from dualmode.runtime.frozen import frozen


@frozen
class Member:
    """A member of the cluster. `name` and `client_urls` are empty until the member has published them."""

    id: int
    peer_urls: tuple[str, ...]
    name: str = ""
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    #: False for a learner that etcd members wrongly list as a voter (see `conf_changes.py`).
    is_promotable: bool = True

    def to_json(self) -> dict[str, Any]:
        """Return etcd's JSON form, which omits empty fields."""
        fields: dict[str, Any] = {"id": self.id, "peerURLs": list(self.peer_urls)}
        if self.is_learner:
            fields["isLearner"] = True
        if not self.is_promotable:
            fields["isPromotable"] = False
        if self.name:
            fields["name"] = self.name
        if self.client_urls:
            fields["clientURLs"] = list(self.client_urls)
        return fields

    @classmethod
    def from_json(cls, fields: dict[str, Any]) -> Member:
        """Create a member from the JSON that `to_json` or etcd wrote."""
        return cls(
            id=int(fields["id"]),
            peer_urls=tuple(fields.get("peerURLs") or ()),
            name=str(fields.get("name", "")),
            client_urls=tuple(fields.get("clientURLs") or ()),
            is_learner=bool(fields.get("isLearner", False)),
            is_promotable=bool(fields.get("isPromotable", True)),
        )

    def to_message(self) -> Any:
        """Return the protobuf message that the Cluster service uses."""
        return etcdserverpb.Member(
            ID=self.id,
            name=self.name,
            peerURLs=self.peer_urls,
            clientURLs=self.client_urls,
            isLearner=self.is_learner,
        )


def encode_members(members: Iterable[Member]) -> bytes:
    """Return etcd's JSON for a list of members."""
    return json.dumps([member.to_json() for member in members], separators=(",", ":")).encode()


def decode_members(data: bytes) -> list[Member]:
    """Return the members in the result of `encode_members`."""
    return [Member.from_json(fields) for fields in json.loads(data)]
