"""Queries that collect, as JSON, everything that a member's data directory must preserve.

Whatever a restart may change is left out: client URLs, terms, the log index and the remaining TTL of leases.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import open_channel

ROOT: Final = ("root", "of all")
_TIMEOUT_SECONDS: Final = 10.0


class MemberConnection:
    """A gRPC connection to a member. `call("KV", "Put", key=b"a")` makes a call and returns the response."""

    def __init__(self, target: str, timeout_seconds: float = _TIMEOUT_SECONDS) -> None:
        self._channel = open_channel(target)
        self._timeout_seconds = timeout_seconds
        self._metadata: list[tuple[str, str]] = []

    def log_in(self, name: str, password: str) -> None:
        """Authenticate, and make all later calls as this user."""
        self._metadata = [("token", self.call("Auth", "Authenticate", name=name, password=password).token)]

    def call(self, service: str, method: str, message: str = "", **fields: Any) -> Any:
        """Make a unary call. `message` is the prefix of the message types, if it differs from the method's name."""
        needs_auth_prefix = service == "Auth" and not method.startswith("Auth")
        type_prefix = message or (f"Auth{method}" if needs_auth_prefix else method)
        rpc = self._channel.unary_unary(
            f"/etcdserverpb.{service}/{method}",
            request_serializer=getattr(pb, f"{type_prefix}Request").SerializeToString,
            response_deserializer=getattr(pb, f"{type_prefix}Response").FromString,
        )
        request = getattr(pb, f"{type_prefix}Request")(**fields)
        return rpc(request, timeout=self._timeout_seconds, metadata=self._metadata)

    def snapshot(self) -> bytes:
        """Return a snapshot of the member's store, with its trailing hash."""
        rpc = self._channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            request_serializer=pb.SnapshotRequest.SerializeToString,
            response_deserializer=pb.SnapshotResponse.FromString,
        )
        responses = rpc(pb.SnapshotRequest(), timeout=self._timeout_seconds, metadata=self._metadata)
        return b"".join(response.blob for response in responses)

    def __enter__(self) -> MemberConnection:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()


def local_facts(connection: MemberConnection) -> dict[str, Any]:
    """Return the facts that a member can report without a leader."""
    rows = connection.call("KV", "Range", key=b"\0", range_end=b"\0", serializable=True)
    members = connection.call("Cluster", "MemberList", linearizable=False)
    return {
        "revision": rows.header.revision,
        "cluster": f"{rows.header.cluster_id:x}",
        "member": f"{rows.header.member_id:x}",
        "keys": [_row(kv) for kv in rows.kvs],
        "hash": _hash(connection, 0),
        "members": sorted([f"{one.ID:x}", one.name, sorted(one.peerURLs), one.isLearner] for one in members.members),
    }


def all_facts(connection: MemberConnection, past: list[int]) -> dict[str, Any]:
    """Return all facts, including the hash and keys at the revisions in `past`. This needs a leader."""
    return local_facts(connection) | {
        "past": {str(revision): [_hash(connection, revision), _keys_at(connection, revision)] for revision in past},
        "leases": _leases(connection),
        "users": {name: _user(connection, name) for name in connection.call("Auth", "UserList").users},
        "roles": {name: _role(connection, name) for name in connection.call("Auth", "RoleList").roles},
        "auth": _auth(connection),
        "alarms": _alarms(connection),
    }


def _row(kv: Any) -> list[Any]:
    """Summarize a KeyValue. Keys may be binary, and values may be large."""
    value = hashlib.sha256(kv.value).hexdigest()[:16]
    return [kv.key.hex(), kv.create_revision, kv.mod_revision, kv.version, f"{kv.lease:x}", len(kv.value), value]


def _keys_at(connection: MemberConnection, revision: int) -> str:
    rows = connection.call("KV", "Range", key=b"\0", range_end=b"\0", revision=revision)
    return hashlib.sha256(repr([_row(kv) for kv in rows.kvs]).encode()).hexdigest()[:16]


def _hash(connection: MemberConnection, revision: int) -> list[int]:
    response = connection.call("Maintenance", "HashKV", revision=revision)
    return [response.hash, response.compact_revision]


def _leases(connection: MemberConnection) -> dict[str, Any]:
    found = {}
    for lease in connection.call("Lease", "LeaseLeases").leases:
        response = connection.call("Lease", "LeaseTimeToLive", ID=lease.ID, keys=True)
        found[f"{lease.ID:x}"] = [response.grantedTTL, sorted(key.hex() for key in response.keys)]
    return found


def _user(connection: MemberConnection, name: str) -> list[str]:
    return list(connection.call("Auth", "UserGet", name=name).roles)


def _role(connection: MemberConnection, name: str) -> list[list[Any]]:
    permissions = connection.call("Auth", "RoleGet", role=name).perm
    return [[int(one.permType), one.key.hex(), one.range_end.hex()] for one in permissions]


def _auth(connection: MemberConnection) -> list[Any]:
    response = connection.call("Auth", "AuthStatus")
    return [response.enabled, response.authRevision]


def _alarms(connection: MemberConnection) -> list[list[Any]]:
    response = connection.call("Maintenance", "Alarm", action=pb.AlarmRequest.GET)
    return [[f"{one.memberID:x}", int(one.alarm)] for one in response.alarms]
