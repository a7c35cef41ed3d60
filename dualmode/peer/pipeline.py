"""Does: posts to a peer what it has asked for no stream for (etcd's "pipeline"): a few ways, each with one message.

A way is a task that posts one message after the other, so that a peer gets no more connections than there are ways, and
they last. What is too much is refused at once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Final, Protocol

from dualmode.errors import PeerError, reason_of
from dualmode.peer.codec import encode_message
from dualmode.peer.data_dir_identity import HEADER
from dualmode.peer.identity_headers import request_fields
from dualmode.peer.interface import PeerIdentity
from dualmode.peer.peer_counters import PeerCounters
from dualmode.raft import Message, MessageType
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import httpx
else:
    httpx = lazily("httpx")

#: Messages posted to one peer at a time (etcd: connPerPipeline).
PEER_POSTS: Final = 4
#: etcd's pipeline buffer: messages that wait for one of them.
PEER_WAITING_POSTS: Final = 64


class _RefusedError(PeerError):
    """The peer has answered with an error."""


def data_dir_of(answer: httpx.Response) -> bytes | None:
    """What it says of the peer's data dir."""
    found: str | None = answer.headers.get(HEADER.decode())
    return None if found is None else found.encode("latin-1")


class Peer(Protocol):
    """A `RemotePeer`: who is posted to, and who hears how that goes."""

    member_id: int
    counters: PeerCounters

    @property
    def urls(self) -> tuple[str, ...]: ...

    def avoid(self, url: str) -> None: ...

    def complain(self, text: str) -> None: ...

    def refused(self, status: int, text: str, data_dir: bytes | None) -> None: ...

    def failed(self, unsent: Sequence[Message] = ()) -> None: ...


class Pipeline:
    """The ways to one peer. `client` gives what a post is made with."""

    def __init__(
        self,
        peer: Peer,
        identity: PeerIdentity,
        client: Callable[[], AbstractAsyncContextManager[httpx.AsyncClient]],
        start_task: Callable[..., bool],
    ) -> None:
        self._peer = peer
        self._identity = identity
        self._client = client
        self._start_task = start_task
        self._under_way = 0
        self._waiting: deque[Message] = deque()

    def send(self, message: Message) -> bool:
        """False when that is too much. A proposal does not wait here: its client may give it up until it has left."""
        if self._under_way < PEER_POSTS:
            is_begun = self._start_task(self._post_all, message)
            self._under_way += is_begun
            return is_begun
        if message.type is MessageType.PROPOSAL or len(self._waiting) >= PEER_WAITING_POSTS:
            return False
        self._waiting.append(message)
        return True

    async def _post_all(self, message: Message) -> None:
        """This one, and what waits behind it."""
        try:
            await self._post(message)
            while self._waiting:
                await self._post(self._waiting.popleft())
        finally:
            self._under_way -= 1

    async def _post(self, message: Message) -> None:
        peer = self._peer
        try:
            await self._post_to_any(encode_message(message))
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            peer.complain(f"cannot connect to it: {reason_of(error)}")
            peer.failed([message])
        except (httpx.HTTPError, OSError, PeerError, ValueError) as error:
            if not isinstance(error, _RefusedError):  # of which the peer has told
                peer.complain(f"cannot send to it: {reason_of(error)}")
            peer.failed()

    async def _post_to_any(self, body: bytes) -> None:
        """To the first address that takes it. Where it may have arrived no other is tried: a forwarded proposal that is
        taken twice is done twice."""
        peer = self._peer
        fields = dict(request_fields(self._identity)) | {"Content-Type": "application/protobuf"}
        fields |= self._identity.data_dirs.fields(peer.member_id)
        fault: Exception = PeerError("it has no peer URLs")
        for url in peer.urls:
            try:
                async with self._client() as http:
                    answer = await http.post(f"{url}/raft", content=body, headers=fields)
            except (httpx.ConnectError, httpx.ConnectTimeout) as error:
                peer.avoid(url)
                fault = error
                continue
            if answer.status_code == 204:
                peer.counters.sent_bytes += len(body)
                return
            peer.avoid(url)
            peer.refused(answer.status_code, answer.text, data_dir_of(answer))
            fault = _RefusedError()
        raise fault
