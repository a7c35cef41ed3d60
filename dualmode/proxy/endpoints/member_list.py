"""Does: asks the endpoint in use who the members are, by MemberList.

Where members know users they tell users only, of whatever rights. The proxy asks as its own, if it was given one. Else
it may ask once with the token of each client that logs in through it: that client could do so, too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol

import trio

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.client.calls import UnaryCall
from dualmode.client.connection import UpstreamConnection
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.allowed_addresses import counts
from dualmode.proxy.endpoints.probing import MARK, marks, request_head
from dualmode.proxy.endpoints.same_address import addresses_of
from dualmode.runtime import log
from dualmode.urls import Url, parse_url

_log = log.get("proxy")
_MEMBER_LIST: Final = b"/etcdserverpb.Cluster/MemberList"
#: They say nothing of who may ask.
_NO_ANSWER: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.UNIMPLEMENTED)


class Asker(Protocol):
    """Who the proxy itself is to the members (`identity/own_user.py`)."""

    name: str

    async def token(self) -> str: ...

    def is_stale(self, error: CallError) -> bool: ...


class MemberList:
    """Of one proxy. `mark` is what it knows itself by."""

    def __init__(self, mark: bytes) -> None:
        self._mark = mark
        #: Members want a user, and we have none that they take.
        self.is_refused = False
        #: Of a client, to ask with once.
        self.borrowed_token = ""

    async def ask(self, connection: UpstreamConnection, itself: Asker) -> list[Member]:
        """The members, if the one that answers is served where it was asked; else nobody."""
        call = UnaryCall(connection)
        token, self.borrowed_token = self.borrowed_token, ""
        try:
            with trio.fail_after(limits.PROXY_LOOK_SECONDS):
                token = await itself.token() or token
                shown = ((b"token", token.encode()),) if token else ()
                call.start(request_head(connection.target, _MEMBER_LIST).plus((MARK, self._mark), *shown), b"")
                answer = etcdserverpb.MemberListResponse.FromString(await call.result())
        except CallError as error:
            if error.code not in _NO_ANSWER and not itself.is_stale(error):
                self._refused(connection.target, itself, error)
            return []
        except (trio.TooSlowError, ValueError) as error:
            _log.debug("cannot list the members", error=str(error))
            return []
        if itself.name or not token:
            self.is_refused = False
        if marks(call.fields) or not await _advertises_target(connection.target, answer):
            return []
        return [Member(one.ID, tuple(one.peerURLs), one.name, tuple(one.clientURLs)) for one in answer.members]

    def _refused(self, target: Url, itself: Asker, error: CallError) -> None:
        """Said once: it is asked every few seconds."""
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


async def _advertises_target(asked: Url, answer: Any) -> bool:
    """Whether the member that answers is served where it was asked: else the list is of places behind the endpoint."""
    members = {one.ID: one for one in answer.members if one.ID}
    itself = members.get(answer.header.member_id)
    own = dialable(itself.clientURLs) if itself is not None else ()
    return asked in own or counts(await addresses_of(asked), [await addresses_of(url) for url in own])


def dialable(texts: Sequence[str]) -> tuple[Url, ...]:
    """Those that can be dialled; members may say what they like of themselves."""
    found: list[Url] = []
    for text in texts:
        try:
            url = parse_url(text)
        except ValueError:
            continue
        if (url.is_unix or url.host) and url not in found:
            found.append(url)
    return tuple(found)
