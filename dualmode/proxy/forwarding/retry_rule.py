"""Decides: what is sent to another member when one was lost, how often, and which errors say that it was.

What only reads may go on. Everything else is sent a second time only when it provably never reached a server: a client
that repeats writes breaks what etcd promises (Jepsen on jetcd 0.8.2, 2024), and a proxy that does it breaks it for all
clients. An answer is an answer: what a member has said is passed on, errors too. Only streams that are to outlive their
member go on where it has ended them with one of `SAID_AT_A_LOSS`.
"""

from __future__ import annotations

from typing import Final

from dualmode.api.methods import REPEATABLE
from dualmode.errors import Code, RpcError
from dualmode.rpc.gateway.json_paths import is_reading_post

#: How many members get one request.
ATTEMPTS: Final = 3
#: What a member that is going away says, or what its connection makes of it. `UNKNOWN`: etcd's "raft: stopped".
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
    """Whether a call or request that got no answer may go to another endpoint, after so many."""
    return attempts < ATTEMPTS and (reads or not may_have_left)


def call_reads(path: bytes) -> bool:
    """Whether a gRPC call only reads, and may be asked again."""
    return path in REPEATABLE


def request_reads(method: bytes, path: bytes) -> bool:
    """The same of a plain request: methods that are safe by their definition (RFC 9110 section 9.2.1), and reads of the
    gateway."""
    return method in (b"GET", b"HEAD", b"OPTIONS") or is_reading_post(path.partition(b"?")[0])
