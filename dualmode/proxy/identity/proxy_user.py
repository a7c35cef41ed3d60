"""Does: who the proxy itself is where members know users: calls of its own, with the token of a user (`--proxy-user`).

Without one its calls carry nobody's token, and members that want a user refuse them.
"""

from __future__ import annotations

from typing import Final

import trio

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.client.calls import ClientStream
from dualmode.client.etcd import Calls
from dualmode.client.request_heads import Metadata
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.proxy.forwarding.retry_rule import is_stale_token

#: How long a token that the proxy got for a user is used: less than the 300 s that members give one by default.
PROXY_TOKEN_SECONDS: Final = 240.0
#: A login that was refused is not tried again for so long: it costs a member much to check a password.
_REFUSED_SECONDS: Final = 30.0
#: One login, with the wait for an endpoint: a member checks a password in some 60 ms, many at once in a queue.
PROXY_LOGIN_SECONDS: Final = 10.0

_AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"


async def log_in(calls: Calls, user: str, password: str) -> str:
    """The token; empty where members ask nobody who they are. Raises CallError."""
    request = etcdserverpb.AuthenticateRequest(name=user, password=password)
    try:
        answer = await calls.unary(_AUTHENTICATE, request.SerializeToString(), timeout=PROXY_LOGIN_SECONDS)
    except CallError as error:
        if error.message == errors.AUTH_NOT_ENABLED.message:
            return ""
        raise
    return str(etcdserverpb.AuthenticateResponse.FromString(answer).token)


def is_wrong_password(error: CallError) -> bool:
    """Return whether a login failed because of its credentials, so that retrying it cannot succeed."""
    # etcd reports a user without a password as UNKNOWN, with a message from its auth package.
    refusals = (Code.INVALID_ARGUMENT, Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.FAILED_PRECONDITION)
    return error.code in refusals or "authentication failed" in error.message


class ProxyUser:
    """What `calls` is, with a token: `client.etcd.Calls`."""

    def __init__(self, calls: Calls, user: str = "", password: str = "") -> None:
        self._calls = calls
        self.name = user
        self._password = password
        self._token = ""
        self._refusal: CallError | None = None
        #: Until when either is believed.
        self._good_until = 0.0

    async def token(self) -> str:
        """What to show; empty for nobody. Raises CallError when the login fails."""
        now = trio.current_time()
        if self.name and (now >= self._good_until or not (self._token or self._refusal)):
            self._token, self._refusal = "", None
            try:
                self._token = await log_in(self._calls, self.name, self._password)
            except CallError as error:
                if is_wrong_password(error):
                    self._refusal = error
                    self._good_until = now + _REFUSED_SECONDS
                raise
            self._good_until = now + PROXY_TOKEN_SECONDS
        if self._refusal is not None:
            raise self._refusal
        return self._token

    def is_stale(self, error: CallError) -> bool:
        """Whether a call was refused for its token alone, which is forgotten: the next one brings another."""
        if not self._token or not is_stale_token(error.message):
            return False
        self._token = ""
        return True

    async def unary(self, path: str, message: bytes, metadata: Metadata = (), timeout: float | None = None) -> bytes:
        try:
            return await self._calls.unary(path, message, await self._with_token(metadata), timeout)
        except CallError as error:
            if not self.is_stale(error):
                raise
        return await self._calls.unary(path, message, await self._with_token(metadata), timeout)

    async def stream(self, path: str, metadata: Metadata = (), timeout: float | None = None) -> ClientStream:
        return await self._calls.stream(path, await self._with_token(metadata), timeout)

    async def _with_token(self, metadata: Metadata) -> Metadata:
        token = await self.token()
        return (*metadata, ("token", token)) if token else metadata
