"""The rules for retrying a request at another member, and for holding it while there is none.

A read-only request may be retried. Any other is retried only if it provably never reached a server, because repeating
writes breaks etcd's guarantees (see Jepsen's 2024 analysis of jetcd 0.8.2), and a proxy would break them for all its
clients. A member's error is a response and is passed on. Only resumable streams continue after an error, and only if it
means that the member is going away.

etcd's client waits for a member that is down, but does not repeat a write that a proxy has failed. So a call that has
not been sent is held while no endpoint is reachable. That keeps its client from any other endpoint, and therefore
applies only to calls that etcd's gRPC proxy holds too. Health checks, Maintenance, Auth, locks, elections and JSON fail
immediately. So do keep-alives, whose lease could expire meanwhile, and whose clients reopen the stream.
"""

from __future__ import annotations

from typing import Final

from dualmode.api.methods import REPEATABLE
from dualmode.errors import Code, RpcError
from dualmode.rpc.gateway.json_paths import is_reading_post

#: The maximum number of attempts per request.
ATTEMPTS: Final = 3
#: How long a call without a deadline is held, and how long any call is.
HOLD_SECONDS: Final = 60.0
LONGEST_HOLD_SECONDS: Final = 600.0
_HELD_PATHS: Final = (
    b"/etcdserverpb.KV/",
    b"/etcdserverpb.Watch/",
    *(b"/etcdserverpb.Lease/Lease" + name for name in (b"Grant", b"Revoke", b"TimeToLive", b"Leases")),
    *(b"/etcdserverpb.Cluster/Member" + name for name in (b"Add", b"Remove", b"Update")),
)
#: The codes that a stopping member or its connection produces. etcd reports "raft: stopped" as UNKNOWN.
ENDPOINT_LOSS_CODES: Final = frozenset({Code.UNAVAILABLE, Code.CANCELLED, Code.INTERNAL, Code.UNKNOWN})
#: The election service reports these as UNKNOWN.
_REFUSAL_MESSAGES: Final = ("permission denied", "user name is empty")
_STALE_TOKEN_MESSAGES: Final = ("invalid auth token", "revision of auth store is old", "revision in header is old")


def is_stale_token(message: str) -> bool:
    """Return whether an error message says that the call was refused, without effect, only because of its token.

    The status code does not tell: the lock and election services report these errors as UNKNOWN.
    """
    return any(text in message for text in _STALE_TOKEN_MESSAGES)


def is_endpoint_loss(error: RpcError) -> bool:
    """Return whether `error` means that the endpoint is going away, so that another may accept the same stream."""
    is_refusal = any(text in error.message for text in _REFUSAL_MESSAGES)
    return error.code in ENDPOINT_LOSS_CODES and not is_refusal


def may_send_again(*, reads: bool, attempts: int, may_have_left: bool) -> bool:
    """Return whether a request that got no response after `attempts` attempts may go to another endpoint."""
    return attempts < ATTEMPTS and (reads or not may_have_left)


def hold_time(path: bytes, left_seconds: float | None, *, is_json: bool = False) -> float | None:
    """Return for how many seconds to hold a call with `left_seconds` until its deadline, or None if it is not held."""
    if is_json or not path.startswith(_HELD_PATHS):
        return None
    return HOLD_SECONDS if left_seconds is None else min(left_seconds, LONGEST_HOLD_SECONDS)


def call_reads(path: bytes) -> bool:
    """Return whether the gRPC method at `path` is read-only and safe to repeat."""
    return path in REPEATABLE


def request_reads(method: bytes, path: bytes) -> bool:
    """Return whether an HTTP request has a safe method (RFC 9110 section 9.2.1) or is a read of the JSON gateway."""
    return method in (b"GET", b"HEAD", b"OPTIONS") or is_reading_post(path.partition(b"?")[0])
