"""The JSON form of etcd's v2 store, which a snapshot between members carries in addition to the database.

etcd 3.4 and 3.5 read the membership and the cluster version from it, and 3.6 still sends it. Both are stored under
`/0`. The empty `/1` (the v2 API's keys) and the event history are present only because etcd dereferences them without a
check.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, Final

from dualmode.errors import StorageError
from dualmode.peer.member import Member
from dualmode.runtime.frozen import frozen

_NEVER: Final = "0001-01-01T00:00:00Z"
_EVENTS: Final = 1000


@frozen
class ClusterState:
    """The contents of a v2 store. `version` is None until the cluster has agreed on one."""

    members: tuple[Member, ...]
    removed: tuple[int, ...]
    version: str | None


def encode(members: Iterable[Member], removed: Iterable[int], version: str | None, index: int) -> bytes:
    """Encode the membership and the cluster version at log index `index` as a v2 store."""
    cluster: dict[str, Any] = {
        "members": _directory("/0/members", {f"{member.id:x}": _member_node(member) for member in members}),
        "removed_members": _directory(
            "/0/removed_members",
            {f"{member_id:x}": _leaf(f"/0/removed_members/{member_id:x}", "") for member_id in removed},
        ),
    }
    if version is not None:
        cluster["version"] = _leaf("/0/version", version)
    queue = {"Events": [None] * _EVENTS, "Size": 0, "Front": 0, "Back": 0, "Capacity": _EVENTS}
    store = {
        "Root": _directory("/", {"0": _directory("/0", cluster), "1": _directory("/1", {})}),
        "WatcherHub": {"EventHistory": {"Queue": queue, "StartIndex": 0, "LastIndex": 0}},
        "CurrentIndex": index,
        "Stats": {},
        "CurrentVersion": 2,
    }
    return json.dumps(store, separators=(",", ":")).encode()


def _node(path: str) -> dict[str, Any]:
    return {"Path": path, "CreatedIndex": 0, "ModifiedIndex": 0, "ExpireTime": _NEVER, "Value": ""}


def _directory(path: str, children: dict[str, Any]) -> dict[str, Any]:
    return _node(path) | {"Children": children}


def _leaf(path: str, value: str) -> dict[str, Any]:
    return _node(path) | {"Value": value, "Children": None}


def _member_node(member: Member) -> dict[str, Any]:
    path = f"/0/members/{member.id:x}"
    raft: dict[str, Any] = {"peerURLs": list(member.peer_urls)}
    if member.is_learner and member.is_promotable:
        raft["isLearner"] = True
    children = {"raftAttributes": _leaf(f"{path}/raftAttributes", json.dumps(raft, separators=(",", ":")))}
    if member.name or member.client_urls:
        attributes: dict[str, Any] = {"name": member.name}
        if member.client_urls:
            attributes["clientURLs"] = list(member.client_urls)
        children["attributes"] = _leaf(f"{path}/attributes", json.dumps(attributes, separators=(",", ":")))
    return _directory(path, children)


def decode(data: bytes) -> ClusterState:
    """Decode a v2 store written by etcd or by `encode`. Raises `StorageError` if it is invalid."""
    try:
        cluster = json.loads(data)["Root"]["Children"]["0"]["Children"]
        members = [_member(key, node) for key, node in _children(cluster, "members").items()]
        removed = [int(key, 16) for key in _children(cluster, "removed_members")]
        version = cluster["version"]["Value"] if "version" in cluster else None
        if version is not None and not isinstance(version, str):
            raise TypeError("the version is not a string")
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise StorageError(f"the snapshot does not contain valid JSON of etcd's v2 store: {error!r}") from None
    return ClusterState(tuple(sorted(members, key=lambda member: member.id)), tuple(sorted(removed)), version)


def _children(cluster: dict[str, Any], name: str) -> dict[str, Any]:
    return (cluster.get(name) or {}).get("Children") or {}


def _member(key: str, node: dict[str, Any]) -> Member:
    children = node["Children"]
    raft = json.loads(children["raftAttributes"]["Value"])
    fields = json.loads(children["attributes"]["Value"]) if "attributes" in children else {}
    return Member.from_json({"id": int(key, 16)} | raft | fields)
