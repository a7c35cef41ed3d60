"""The MemberList call with which the proxy discovers members.

When authentication is enabled, listing the members requires an authenticated user with any permissions. The proxy uses
`--proxy-user` if it is set. Otherwise it makes one call with the token of each client that logs in through it, which
that client could also do.
"""

from __future__ import annotations

from typing import Final, Protocol

import trio

from dualmode.api import etcdserverpb
from dualmode.api.probes import MARK
from dualmode.client.allowed_addresses import counts, own_urls
from dualmode.client.status import CallError
from dualmode.client.upstream.calls import UnaryClientCall
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import Code
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.probing import marks, request_head
from dualmode.proxy.endpoints.same_address import addresses_of
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS
from dualmode.runtime import log
from dualmode.urls import Url

_log = log.get("proxy")
_MEMBER_LIST: Final = b"/etcdserverpb.Cluster/MemberList"
#: Errors that say nothing about the credentials.
_NO_RESPONSE: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.UNIMPLEMENTED)


class Asker(Protocol):
    """The proxy's own credentials (see `identity/proxy_user.py`)."""

    name: str

    async def token(self) -> str: ...

    def is_stale(self, error: CallError) -> bool: ...


class MemberList:
    """Lists the members through an endpoint. `mark` is this proxy's ID for loop detection."""

    def __init__(self, mark: bytes) -> None:
        self._mark = mark
        #: Whether the members require authentication and the proxy has no credentials that they accept.
        self.is_refused = False
        #: A client's token, to be used for one call.
        self.borrowed_token = ""

    async def fetch(self, connection: UpstreamConnection, itself: Asker) -> list[Member]:
        """Return the members, or an empty list if the call fails or the endpoint is not itself a listed member."""
        call = UnaryClientCall(connection)
        token, self.borrowed_token = self.borrowed_token, ""
        try:
            with trio.fail_after(CALL_TIMEOUT_SECONDS):
                token = await itself.token() or token
                shown = ((b"token", token.encode()),) if token else ()
                call.start(request_head(connection.target, _MEMBER_LIST).plus((MARK, self._mark), *shown), b"")
                response = etcdserverpb.MemberListResponse.FromString(await call.result())
        except CallError as error:
            if error.code not in _NO_RESPONSE and not itself.is_stale(error):
                self._refused(connection.target, itself, error)
            return []
        except (trio.TooSlowError, ValueError) as error:
            _log.debug("cannot list the members", error=str(error))
            return []
        if itself.name or not token:
            self.is_refused = False
        if marks(call.fields) or not await _advertises_target(connection.target, response):
            return []
        return [Member(one.ID, tuple(one.peerURLs), one.name, tuple(one.clientURLs)) for one in response.members]

    def _refused(self, target: Url, itself: Asker, error: CallError) -> None:
        """Log an authentication failure once, since the call is repeated every few seconds."""
        if self.is_refused:
            return
        self.is_refused = True
        if itself.name:
            text = f"cannot list the members as {itself.name!r}, the user of --proxy-user"
        else:
            text = (
                "cannot list the members until a client logs in through this proxy, because authentication is "
                "enabled; set --proxy-user NAME:PASSWORD (the user needs no role)"
            )
        _log.warning(text, endpoint=str(target), error=error.message)


async def _advertises_target(requested: Url, response: etcdserverpb.MemberListResponse) -> bool:
    """Return whether the responding member advertises the URL `requested`. If not, an intermediary is in between."""
    own = own_urls(response)
    return requested in own or counts(await addresses_of(requested), [await addresses_of(url) for url in own])
