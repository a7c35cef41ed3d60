"""The hooks that a server runs before the handler of a call."""

from __future__ import annotations

from collections.abc import Callable

from dualmode.rpc.calls import ClientCall, Metadata, Method

#: Raises `RpcError` to refuse a call, for example without a leader or on a learner. It runs on the hot path.
BeforeCall = Callable[[Metadata, Method], None]
#: Raises `RpcError` if the method needs a user and the call has none. It runs before a large or compressed request is
#: expanded, and does not replace the handler's permission checks.
CheckIdentity = Callable[[ClientCall, Method], None]


def allow(_metadata: Metadata, _method: Method) -> None:
    """Allow every call."""


def allow_anyone(_call: ClientCall, _method: Method) -> None:
    """Require no user."""
