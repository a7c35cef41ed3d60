"""The hook that a server runs before the handler of every call."""

from __future__ import annotations

from collections.abc import Callable

from dualmode.rpc.calls import Metadata, Method

#: Raises `RpcError` to refuse a call, for example without a leader or on a learner. It runs on the hot path.
BeforeCall = Callable[[Metadata, Method], None]


def allow(_metadata: Metadata, _method: Method) -> None:
    """Allow every call."""
