"""A helper that calls a handler in this process as a client would."""

from __future__ import annotations

from dualmode.rpc.calls import Metadata, UnaryHandler
from dualmode.rpc.local_calls import LocalCall


async def call_unary(handler: UnaryHandler, message: bytes, metadata: Metadata | None = None) -> bytes:
    """Return the response of a unary handler, or raise the call's `RpcError`."""
    call = LocalCall(metadata)
    handler(call, message)
    return await call.result()
