"""Does: knows whose the tokens are that clients bring, so that all logins of one user may share a stream.

A member's answer to a login says it, so logins pass through here. A token that somebody else has given out, or that was
given before this proxy began, is nobody's: its watches are shared with those who show the same one.

Whether members still take a token is for them to say, whenever a watch is to go over the stream of another login: it
may have ended, and a new password or the end of a user voids it. The question is a read that they answer by themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.api import etcdserverpb
from dualmode.errors import Code, LimitReached, RpcError
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding.grpc_messages import MessageForward
from dualmode.proxy.sharing.identities import Identity, Renew, metadata_of, token_in
from dualmode.rpc.calls import Kind, Method, UnaryCall
from dualmode.rpc.decode import decode
from dualmode.rpc.metadata import CallMetadata

#: Tokens whose users are remembered; the oldest go first.
_TOKENS: Final = 10_000
#: What members have said of a token is believed for so long, as with answers that are kept for a user.
_ACCEPTED_SECONDS: Final = 5.0
#: How often a token check is tried while a member's rate limit refuses it.
_RATE_LIMITED_ATTEMPTS: Final = 10
_AUTHENTICATE: Final = b"/etcdserverpb.Auth/Authenticate"
_RANGE: Final = b"/etcdserverpb.KV/Range"
#: Allowed or not: who asks is looked at first.
TOKEN_PROBE: Final = etcdserverpb.RangeRequest(key=b"\0", serializable=True, count_only=True).SerializeToString()

_NO_ANSWER: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)


class TokenUsers:
    """Of one proxy. Handles `etcdserverpb.Auth/Authenticate`."""

    def __init__(self, upstreams: Upstreams, on_login: Callable[[str], None] = lambda token: None) -> None:
        """`on_login` is told the token of each login of a client."""
        self._on_login = on_login
        self._forward = MessageForward(upstreams)
        #: For questions of the proxy's own, which are nobody's call.
        self._own = MessageForward(upstreams, on_endpoint=lambda endpoint: None)
        self._users: dict[str, str] = {}
        self._renewals: dict[str, Renew] = {}
        #: When members have last taken a token.
        self._accepted_at: dict[str, float] = {}

    def methods(self) -> list[Method]:
        """What the method table takes."""
        pb = etcdserverpb
        request, response = pb.AuthenticateRequest, pb.AuthenticateResponse
        return [Method("etcdserverpb.Auth", "Authenticate", Kind.UNARY, request, response, self.authenticate)]

    def authenticate(self, call: UnaryCall, message: bytes) -> None:
        """The handler."""
        call.spawn(self._log_in, call, message)

    async def _log_in(self, call: UnaryCall, message: bytes) -> None:
        answer = bytes(await self._forward.unary(_AUTHENTICATE, call.metadata, message))
        token = decode(etcdserverpb.AuthenticateResponse, answer).token
        self.note(decode(etcdserverpb.AuthenticateRequest, message).name, token)
        call.reply(answer)
        self._on_login(token)

    def note(self, user: str, token: str, renew: Renew | None = None) -> None:
        """A member has given this token to that user, perhaps because it takes the ones before no more."""
        for taken in [taken for taken in self._accepted_at if self._users.get(taken) == user]:
            del self._accepted_at[taken]
        self._users[token] = user
        if renew is not None:
            self._renewals[token] = renew
        if len(self._users) > _TOKENS:
            oldest = next(iter(self._users))
            del self._users[oldest]
            self._accepted_at.pop(oldest, None)
            self._renewals.pop(oldest, None)

    def user_of(self, identity: Identity) -> str | None:
        """Whose login a caller shows, as far as that is known."""
        return self._users.get(token_in(identity))

    def renewal_of(self, identity: Identity) -> Renew | None:
        """Return the function that replaces the caller's token if the proxy logged in for the caller, else None."""
        return self._renewals.get(token_in(identity))

    async def refusal(self, identity: Identity, attempts: int = _RATE_LIMITED_ATTEMPTS) -> RpcError | None:
        """What members say to the token of a caller whose user is known; None when they take it. Raises RpcError when
        none answers."""
        token = token_in(identity)
        now = trio.current_time()
        if now - self._accepted_at.get(token, -_ACCEPTED_SECONDS) < _ACCEPTED_SECONDS:
            return None
        try:
            await self._own.unary(_RANGE, CallMetadata(metadata_of(identity)), TOKEN_PROBE)
        except RpcError as error:
            if error.code in _NO_ANSWER:
                raise
            if isinstance(error, LimitReached) and error.retry_after_seconds is not None and attempts > 1:
                # A rate limit says nothing about the token, and watch requests wait for their turn instead of failing.
                await trio.sleep(error.retry_after_seconds)
                return await self.refusal(identity, attempts - 1)
            if error.code is not Code.PERMISSION_DENIED:
                return RpcError(error.code, error.message)
        self._accepted_at[token] = now
        return None
