"""Read a member's replicated state in a form that is equal on all consistent members."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import grpc

from dualmode.api import authpb, etcdserverpb
from dualmode.storage.bbolt.reader import BboltFile
from tests.harness.grpc_client import Client

#: The snapshot buckets to compare. Keys are compared by HashKV instead, because compaction progress can differ.
BUCKETS: Final = (b"lease", b"alarm", b"auth", b"authUsers", b"authRoles")
#: Rows with default values, which etcd writes at start-up and dualmode only with the first change.
DEFAULT_ROWS: Final = ((b"authEnabled", b"\0"), (b"authRevision", (1).to_bytes(8, "big")))
TIMEOUT_SECONDS: Final = 10.0


@dataclass(frozen=True, slots=True)
class KeyState:
    """The current revision, the compacted revision, and the HashKV checksum of the history between them."""

    revision: int
    compact_revision: int
    checksum: int


def key_state(client: Client, token: str) -> KeyState:
    """Return a member's revisions and hash. Raises `grpc.RpcError`."""
    call = client.channel.unary_unary(
        "/etcdserverpb.Maintenance/HashKV",
        request_serializer=etcdserverpb.HashKVRequest.SerializeToString,
        response_deserializer=etcdserverpb.HashKVResponse.FromString,
    )
    response = call(etcdserverpb.HashKVRequest(), timeout=TIMEOUT_SECONDS, metadata=metadata_of(token))
    return KeyState(response.header.revision, response.compact_revision, response.hash)


def buckets(client: Client, token: str) -> dict[bytes, list[tuple[bytes, bytes]]]:
    """Return the rows of a member's leases, alarms, users and roles by bucket. Raises `grpc.RpcError`."""
    call = client.channel.unary_stream(
        "/etcdserverpb.Maintenance/Snapshot",
        request_serializer=etcdserverpb.SnapshotRequest.SerializeToString,
        response_deserializer=etcdserverpb.SnapshotResponse.FromString,
    )
    chunks = call(etcdserverpb.SnapshotRequest(), timeout=TIMEOUT_SECONDS, metadata=metadata_of(token))
    data = b"".join(chunk.blob for chunk in chunks)
    file = BboltFile(data, len(data) - len(data) % 512)
    return {name: [row for row in file.items(name) if row not in DEFAULT_ROWS] for name in BUCKETS}


def without_password(user: bytes) -> bytes:
    """Remove the password hash from an `authpb.User`, because each etcd 3.4 member computes its own."""
    message = authpb.User.FromString(user)
    message.password = b""
    return bytes(message.SerializeToString())


def metadata_of(token: str) -> Any:
    return (("token", token),) if token else ()


def is_transient(error: grpc.RpcError) -> bool:
    """Return whether an error is expected during a leader election or a change of authentication."""
    return error.code() in (
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.UNAUTHENTICATED,
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.UNKNOWN,
    )
