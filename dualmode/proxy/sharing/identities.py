"""Decides: whose calls may share a stream at the members: callers whose rights are equal, since they show the same.

Two tokens are two callers, unless it is known that they are of one user (`token_users.py`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from dualmode.http.interface import Pairs, RequestHead
from dualmode.proxy.forwarding import headers
from dualmode.rpc.calls import Metadata
from dualmode.rpc.metadata import CallMetadata

#: Metadata that makes two callers different: who they are, and what they want to be told.
_IDENTIFYING: Final = ("token", "authorization", "hasleader", "client-api-version")
#: Made for a call of the JSON gateway, so that a member takes it for what it is.
_GATEWAY: Final = headers.GATEWAY_MARK[0].decode()
Identity = tuple[str | None, ...]
#: Returns a currently valid token for the same user. Raises RpcError.
Renew = Callable[[], Awaitable[str]]


def identity_of(head: RequestHead) -> Identity:
    """Who makes a call, by its head."""
    values = [head.get(name.encode()) for name in _IDENTIFYING]
    return (*(value if value is None else value.decode("utf-8", "surrogateescape") for value in values), None)


def identity_in(metadata: Metadata) -> Identity:
    """The same by the metadata of a call that is served."""
    gateway = headers.GATEWAY_MARK[1].decode() if metadata.is_gateway else None
    return (*(metadata.get(name) for name in _IDENTIFYING), gateway)


def metadata_of(identity: Identity) -> Pairs:
    """What a call of ours shows in their place."""
    return tuple(
        (name.encode(), value.encode("utf-8", "surrogateescape"))
        for name, value in zip((*_IDENTIFYING, _GATEWAY), identity, strict=True)
        if value is not None
    )


def with_token(metadata: Pairs, token: str) -> Pairs:
    """Return `metadata` with its token replaced by `token`."""
    return tuple((name, token.encode() if name in (b"token", b"authorization") else value) for name, value in metadata)


def identity_from(metadata: Pairs) -> Identity:
    """Return the identity that `metadata_of` turned into `metadata`."""
    return identity_in(CallMetadata(metadata))


def token_in(identity: Identity) -> str:
    """What a caller shows for a login, bare; empty when nothing."""
    token, authorization = identity[:2]
    return (token or authorization or "").removeprefix("Bearer ")


def of_user(identity: Identity, user: str) -> Identity:
    """The same for all logins of a user. It is longer than what any caller can show."""
    return (None, None, *identity[2:], user)
