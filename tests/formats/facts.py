"""Queries that collect, as JSON, everything that a member's data directory must preserve.

Whatever a restart may change is left out: client URLs, terms, the log index and the remaining TTL of leases.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.interop.grpc_client import open_channel

ROOT: Final = ("root", "of all")
_TIMEOUT_SECONDS: Final = 10.0


class Asker:
    """A gRPC connection to a member. `ask("KV", "Put", key=b"a")` makes a call and returns the response."""

    def __init__(self, target: str, timeout_seconds: float = _TIMEOUT_SECONDS) -> None:
        self._channel = open_channel(target)
        self._timeout_seconds = timeout_seconds
        self._metadata: list[tuple[str, str]] = []

    def log_in(self, name: str, password: str) -> None:
        """Authenticate, and make all later calls as this user."""
        self._metadata = [("token", self.ask("Auth", "Authenticate", name=name, password=password).token)]

    def ask(self, service: str, method: str, message: str = "", **fields: Any) -> Any:
        """Make a unary call. `message` is the prefix of the message types, if it differs from the method's name."""
        is_short = service == "Auth" and not method.startswith("Auth")
        begins_with = message or (f"Auth{method}" if is_short else method)
        call = self._channel.unary_unary(
            f"/etcdserverpb.{service}/{method}",
            request_serializer=getattr(pb, f"{begins_with}Request").SerializeToString,
            response_deserializer=getattr(pb, f"{begins_with}Response").FromString,
        )
        request = getattr(pb, f"{begins_with}Request")(**fields)
        return call(request, timeout=self._timeout_seconds, metadata=self._metadata)

    def snapshot(self) -> bytes:
        """Return a snapshot of the member's store, with its trailing hash."""
        call = self._channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            request_serializer=pb.SnapshotRequest.SerializeToString,
            response_deserializer=pb.SnapshotResponse.FromString,
        )
        responses = call(pb.SnapshotRequest(), timeout=self._timeout_seconds, metadata=self._metadata)
        return b"".join(response.blob for response in responses)

    def __enter__(self) -> Asker:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()


def local_facts(asker: Asker) -> dict[str, Any]:
    """Return the facts that a member can report without a leader."""
    rows = asker.ask("KV", "Range", key=b"\0", range_end=b"\0", serializable=True)
    members = asker.ask("Cluster", "MemberList", linearizable=False)
    return {
        "revision": rows.header.revision,
        "cluster": f"{rows.header.cluster_id:x}",
        "member": f"{rows.header.member_id:x}",
        "keys": [_row(kv) for kv in rows.kvs],
        "hash": _hash(asker, 0),
        "members": sorted([f"{one.ID:x}", one.name, sorted(one.peerURLs), one.isLearner] for one in members.members),
    }


def all_facts(asker: Asker, past: list[int]) -> dict[str, Any]:
    """Return all facts, including the hash and keys at the revisions in `past`. This needs a leader."""
    return local_facts(asker) | {
        "past": {str(revision): [_hash(asker, revision), _keys_at(asker, revision)] for revision in past},
        "leases": _leases(asker),
        "users": {name: _user(asker, name) for name in asker.ask("Auth", "UserList").users},
        "roles": {name: _role(asker, name) for name in asker.ask("Auth", "RoleList").roles},
        "auth": _auth(asker),
        "alarms": _alarms(asker),
    }


def _row(kv: Any) -> list[Any]:
    """Summarize a KeyValue. Keys may be binary, and values may be large."""
    value = hashlib.sha256(kv.value).hexdigest()[:16]
    return [kv.key.hex(), kv.create_revision, kv.mod_revision, kv.version, f"{kv.lease:x}", len(kv.value), value]


def _keys_at(asker: Asker, revision: int) -> str:
    rows = asker.ask("KV", "Range", key=b"\0", range_end=b"\0", revision=revision)
    return hashlib.sha256(repr([_row(kv) for kv in rows.kvs]).encode()).hexdigest()[:16]


def _hash(asker: Asker, revision: int) -> list[int]:
    answer = asker.ask("Maintenance", "HashKV", revision=revision)
    return [answer.hash, answer.compact_revision]


def _leases(asker: Asker) -> dict[str, Any]:
    found = {}
    for lease in asker.ask("Lease", "LeaseLeases").leases:
        answer = asker.ask("Lease", "LeaseTimeToLive", ID=lease.ID, keys=True)
        found[f"{lease.ID:x}"] = [answer.grantedTTL, sorted(key.hex() for key in answer.keys)]
    return found


def _user(asker: Asker, name: str) -> list[str]:
    return list(asker.ask("Auth", "UserGet", name=name).roles)


def _role(asker: Asker, name: str) -> list[list[Any]]:
    permissions = asker.ask("Auth", "RoleGet", role=name).perm
    return [[int(one.permType), one.key.hex(), one.range_end.hex()] for one in permissions]


def _auth(asker: Asker) -> list[Any]:
    answer = asker.ask("Auth", "AuthStatus")
    return [answer.enabled, answer.authRevision]


def _alarms(asker: Asker) -> list[list[Any]]:
    answer = asker.ask("Maintenance", "Alarm", action=pb.AlarmRequest.GET)
    return [[f"{one.memberID:x}", int(one.alarm)] for one in answer.alarms]
