"""Does: one other member: the two streams we read from it, the two it reads from us, and posts where there are none.

Who wants to receive dials. So we GET both of its streams and read them; what we have to say goes out on the streams
that it has asked of us, and by POST (the "pipeline") while it has not. Nothing here waits to send: what a peer does not
take in time is dropped and reported, since Raft sends again what matters.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Final

import trio

from dualmode import limits
from dualmode.edge.polling import Polling
from dualmode.edge.tls import ClientTls
from dualmode.peer.attached_stream import APPEND, MESSAGE, Attached
from dualmode.peer.data_dir_identity import MISMATCH, Difference
from dualmode.peer.interface import PeerIdentity, RaftReceiver
from dualmode.peer.peer_counters import PeerCounters
from dualmode.peer.pipeline import Pipeline
from dualmode.peer.refusals import ADDRESSEE_MISMATCH, in_words, says_removed
from dualmode.peer.stream_reader import StreamReader
from dualmode.raft import Message, MessageType
from dualmode.runtime import log

if TYPE_CHECKING:
    import httpx

#: A peer that cannot be reached is told of once in this time.
PEER_COMPLAINT_SECONDS: Final = 30.0

_log = log.get("rafthttp")

_APPEND_MESSAGE: Final = MessageType.APPEND


class RemotePeer:
    """One other member, or (`is_remote`) somebody who speaks to us and may become one: that is only posted to."""

    def __init__(
        self,
        member_id: int,
        peer_urls: tuple[str, ...],
        identity: PeerIdentity,
        receiver: RaftReceiver,
        polling: Polling,
        tls: ClientTls | None,
        client: Callable[[], AbstractAsyncContextManager[httpx.AsyncClient]],
        start_task: Callable[..., bool],
        *,
        is_remote: bool = False,
        read_seconds: float = limits.PEER_READ_SECONDS,
        local_address: str | None = None,
    ) -> None:
        self.member_id = member_id
        self.peer_urls = peer_urls
        #: As it says on its streams; None while none has been open.
        self.server_version: str | None = None
        #: The process that answers at its address, while it is read.
        self._run = ""
        #: Whether it has come with another data dir than it had.
        self.is_another = False
        #: Whether another member answers at its address.
        self.is_elsewhere = False
        self.is_remote = is_remote
        self.counters = PeerCounters()
        self._scope = trio.CancelScope()
        #: Since when a stream from this peer is read; None while none is.
        self.active_since: float | None = None
        self._identity = identity
        self._receiver = receiver
        self._reader = StreamReader(self, identity, receiver, polling, tls, start_task, read_seconds, local_address)
        self._pipeline = Pipeline(self, identity, client, start_task)
        self._attached: dict[str, Attached] = {}
        self._reading = 0
        self._failed_urls = 0
        #: Dials since the last one that got through.
        self._failed_dials = 0
        #: The URLs that have refused a connection since the last stream was lost. None while a stream is being read,
        #: and once the peer has been reported down, so that each loss is reported at most once.
        self._refusing_urls: set[str] | None = None
        #: Cause -> when it was in the log.
        self._told_at: dict[str, float] = {}

    # --- Addresses -------------------------------------------------------------------------------------------

    @property
    def urls(self) -> tuple[str, ...]:
        """Its peer URLs in the order in which they should be tried."""
        urls = self.peer_urls
        first = self._failed_urls % len(urls) if urls else 0
        return urls[first:] + urls[:first]

    def avoid(self, url: str) -> None:
        """This address did not work: another one comes first from now on."""
        if self.urls[:1] == (url,):
            self._failed_urls += 1

    # --- Sending ---------------------------------------------------------------------------------------------

    def attach(self, kind: str, attached: Attached) -> None:
        """The peer has asked for a stream; a newer one takes the place of an older one."""
        former = self._attached.pop(kind, None)
        if former is not None:
            former.close()
        self._attached[kind] = attached

    def detach(self, kind: str, attached: Attached) -> None:
        """A stream is over."""
        if self._attached.get(kind) is attached:
            del self._attached[kind]

    def beat(self) -> None:
        """Says on all streams that somebody is there."""
        for attached in self._attached.values():
            attached.beat()

    def send(self, messages: list[Message]) -> None:
        """Sends by the way that each kind of message takes (etcd `peer.pick`)."""
        streams = self._attached
        general = streams.get(MESSAGE)
        appends = streams.get(APPEND) or general
        if general is appends:
            self._send_on(general, messages)
            return
        rest = [message for message in messages if message.type is not _APPEND_MESSAGE]
        if len(rest) < len(messages):
            self._send_on(appends, [message for message in messages if message.type is _APPEND_MESSAGE])
        if rest:
            self._send_on(general, rest)

    def _send_on(self, attached: Attached | None, messages: list[Message]) -> None:
        if attached is None:
            for message in messages:
                if self._is_away or not self._pipeline.send(message):
                    self.failed([message])
        elif sent := attached.send(messages):
            self.counters.sent_bytes += sent
        else:
            self.failed(messages)

    def failed(self, unsent: Sequence[Message] = ()) -> None:
        """`unsent`: what has surely not arrived."""
        self.counters.send_failures += 1
        for message in unsent:
            if message.type is MessageType.PROPOSAL:
                self._receiver.return_proposal(message)
        self._receiver.report_unreachable(self.member_id)

    def refused(self, status: int, text: str, data_dir: bytes | None) -> None:
        """It has answered with an error, and said so much of its data dir."""
        self.is_elsewhere = status == 412 and ADDRESSEE_MISMATCH in text
        if says_removed(status, text):
            self._receiver.on_removed()
        elif status == 412 and MISMATCH in text:
            self.is_kept_apart(data_dir, answers=True)
        elif words := in_words(status, text):
            self.complain(words)
            if self.is_elsewhere:
                self._receiver.on_other_data_dir()

    # --- Its data dir ----------------------------------------------------------------------------------------

    def is_kept_apart(self, header: bytes | None, answers: bool = False) -> bool:
        """Whether nothing may come from this peer, or go there, by what it says of its data dir. Else it is known by
        that from now on. `answers`: it has said so at its own address."""
        data_dirs = self._identity.data_dirs
        difference = data_dirs.difference(self.member_id, header, "" if answers else self._run)
        self.is_another = difference is Difference.ITS
        if difference is None:
            run = data_dirs.learn(self.member_id, header) if not self.is_remote else ""
            self._run = run if answers else self._run
            return False
        self._tell_once(difference.name, difference.value)
        if self.is_another:
            self._receiver.on_other_data_dir()
        return True

    # --- Receiving -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Reads both streams of a peer until it is removed."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._reader.run, MESSAGE)
                nursery.start_soon(self._reader.run, APPEND)

    def dialled(self, *, is_there: bool) -> None:
        """A stream was asked for, and a connection could be made or not."""
        self._failed_dials = 0 if is_there else self._failed_dials + 1

    def connection_refused(self, url: str) -> None:
        """Record a refused connection, and report the peer down once all its URLs have refused one."""
        refusing = self._refusing_urls
        if refusing is not None:
            refusing.add(url)
            if refusing.issuperset(self.peer_urls):
                self._refusing_urls = None
                self._receiver.report_down(self.member_id)

    @property
    def _is_away(self) -> bool:
        """Whether nobody was at any of its addresses just now. Its streams are dialled on, so that will show."""
        return self._failed_dials > 0 and self._failed_dials >= len(self.peer_urls)

    def began(self, kind: str) -> None:
        """One of its streams is read."""
        # etcd's words: container images wait for them to learn that a member is back in its cluster.
        _log.info("established TCP streaming connection with remote peer", stream=kind, peer_id=f"{self.member_id:x}")
        self._reading += 1
        self._refusing_urls = None
        self.is_elsewhere = False
        if self._reading == 1:
            self.active_since = trio.current_time()
            _log.info("peer became active", peer_id=f"{self.member_id:x}")

    def ended(self, reason: str) -> None:
        """One of them is lost."""
        self._reading -= 1
        if not self._reading:
            self.active_since = None
            self._refusing_urls = set()
            self._run = ""
            self.counters.disconnects += 1
            urls = list(self.peer_urls)
            _log.warning("peer became inactive", peer_id=f"{self.member_id:x}", urls=urls, error=reason)

    def complain(self, text: str) -> None:
        """Into the log, now and then: each way to it that is tried has other words for the same trouble."""
        self._tell_once("", text)

    def compare_clock(self, ahead_seconds: float) -> None:
        """Says so when it differs from ours."""
        if ahead_seconds:
            side = "ahead of" if ahead_seconds > 0 else "behind"
            self._tell_once(
                "clock",
                f"its clock is {abs(ahead_seconds):.1f} s {side} this member's: have both set by NTP. Certificates and "
                "JWT tokens are judged by it",
            )

    def _tell_once(self, cause: str, text: str) -> None:
        now = trio.current_time()
        if now - self._told_at.get(cause, -math.inf) >= PEER_COMPLAINT_SECONDS:
            self._told_at[cause] = now
            _log.warning("trouble with a peer", peer_id=f"{self.member_id:x}", urls=list(self.peer_urls), error=text)

    def close(self) -> None:
        """It is no member any more: its tasks and streams end."""
        self._scope.cancel()
        for attached in self._attached.values():
            attached.close()
        self._attached.clear()
