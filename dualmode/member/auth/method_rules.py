"""The permission checks that run before a method's handler. `api/methods.py` lists who may call each method."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import trio

from dualmode.api.methods import METHODS, Audience
from dualmode.errors import RpcError
from dualmode.member.auth.call_access import Access
from dualmode.member.auth.simple_tokens import login_index
from dualmode.member.replica.pending_requests import PendingRequests
from dualmode.rpc.calls import ClientCall, Method, ServerStream, UnaryCall
from dualmode.rpc.decode import decode

#: The value of `AlarmRequest.action` that only lists alarms.
_GET: Final = 0
#: How long a stream waits for this member to apply the login of its token.
_LOGIN_WAIT_SECONDS: Final = 5.0


def caller_of(method: Method) -> Audience:
    """Return who may call a method. A method that is not listed requires root."""
    row = METHODS.get(f"{method.service}/{method.name}")
    return Audience.ROOT if row is None else row.caller


def _is_login_pending(call: ClientCall, access: Access, applied_index: Callable[[], int]) -> bool:
    token = call.metadata.token
    index = None if token is None else login_index(token)
    return index is not None and index > applied_index() and access.is_on and not access.name_of(call)


def check_identity(access: Access, applied_index: Callable[[], int], call: ClientCall, method: Method) -> None:
    """Raise `RpcError` if the method needs a user and the call has none, unless its login is not applied here yet."""
    caller = caller_of(method)
    if access.is_on and not _needs_no_user(caller, access, call) and not _is_login_pending(call, access, applied_index):
        access.named_caller_of(call)


def _needs_no_user(caller: Audience, access: Access, call: ClientCall) -> bool:
    return caller is Audience.ANYONE or (
        caller is Audience.USER_OR_CERTIFICATE and access.is_certified_json_client(call)
    )


def after_pending_login(
    method: Method, access: Access, applied_index: Callable[[], int], pending: PendingRequests
) -> Method:
    """Return `method` such that a call waits for the login of a simple token that another member has just issued.

    etcd also waits. Its client spreads calls over the members, and does not retry a watch whose token is refused.
    """
    handler: Any = method.handler

    def unary(call: UnaryCall, message: bytes) -> None:
        if not _is_login_pending(call, access, applied_index):
            handler(call, message)
            return
        pending.when_readable(lambda: handler(call, message) if call.is_awaited else None, call)

    async def stream(server_stream: ServerStream) -> None:
        if _is_login_pending(server_stream, access, applied_index):
            with trio.move_on_after(_LOGIN_WAIT_SECONDS), suppress(RpcError):
                await pending.wait_until_readable()
        await handler(server_stream)

    return replace(method, handler=unary if method.has_unary_handler else stream)


def guarded(method: Method, access: Access) -> Method:
    """Return `method` with its permission check in front of the handler.

    Methods that anyone may call, or whose handler does its own checks, are returned unchanged. They include the hot
    path.
    """
    caller = caller_of(method)
    if caller in (Audience.ANYONE, Audience.HANDLER):
        return method
    admits_any_user = caller in (Audience.USER, Audience.USER_OR_CERTIFICATE)
    check: Callable[[ClientCall], Any] = access.check_user if admits_any_user else access.check_root
    handler: Any = method.handler

    def unary(call: UnaryCall, message: bytes) -> None:
        if caller is Audience.USER_TO_LIST and decode(method.request, message).action == _GET:
            access.check_user(call)
        elif not _needs_no_user(caller, access, call):
            check(call)
        handler(call, message)

    async def stream(server_stream: ServerStream) -> None:
        check(server_stream)
        await handler(server_stream)

    return replace(method, handler=unary if method.has_unary_handler else stream)
