"""Decides: who is told how far everything is, and when: questions of progress on one upstream stream.

Members drop a question while a watch is behind, so answers cannot be told apart; but they keep their order: the n-th
answer is to the n-th question or a later one. A client is told by an answer that is certainly to its own question, or
to one behind it. What has no answer after a second was dropped, and counts as answered: else each one that was dropped
would keep all later ones waiting for a second more.

Whatever an answer is to, it speaks of the watches that the member had confirmed before. So a client with one that is
not confirmed yet, or begun again and not confirmed since, is told by a later answer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dualmode.api import etcdserverpb
from dualmode.proxy.sharing.responses import NO_WATCH, Response
from dualmode.proxy.sharing.watches import ClientStream


class Progress:
    """Of one upstream stream; `send` takes WatchRequests for it."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._requests_sent = self._responses_received = 0
        #: The last question that was asked a second ago.
        self._previous_request = 0
        #: Everything up to here has been brought, by the newest answer.
        self.revision = 0

    def ask(self, stream: ClientStream) -> None:
        """Passes a client's question on; one that does not read has not been sent everything, and waits."""
        if stream.paused:
            stream.is_progress_deferred = True
            return
        stream.is_progress_deferred = False
        self._ask()
        stream.progress_requests.append(self._requests_sent)

    def repeat_requests(self, stream: ClientStream) -> None:
        """Its watches have begun again, here or on another stream: an answer to what was asked before would come before
        what they still bring."""
        if stream.progress_requests or stream.is_progress_deferred:
            stream.progress_requests.clear()
            self.ask(stream)

    def retry_progress(self, streams: Iterable[ClientStream]) -> list[ClientStream]:
        """To be called every second: what was dropped is asked once more, while somebody waits. Gives those who have
        waited since the last time."""
        waiting = [stream for stream in streams if stream.progress_requests]
        kept_waiting = [stream for stream in waiting if stream.progress_requests[0] <= self._previous_request]
        self._responses_received = max(self._responses_received, self._previous_request)
        if waiting:
            self._ask()
        self._previous_request = self._requests_sent
        return kept_waiting

    def request_internally(self) -> None:
        """Nobody waits for it; so not while another answer is on its way."""
        if self._responses_received == self._requests_sent:
            self._ask()

    def _ask(self) -> None:
        self._requests_sent += 1
        request = etcdserverpb.WatchRequest(progress_request=etcdserverpb.WatchProgressRequest())
        self._send(request.SerializeToString())

    def on_answer(self, response: Response, streams: Iterable[ClientStream]) -> None:
        """Tells those whose question this is certainly an answer to."""
        self._responses_received = min(self._responses_received + 1, self._requests_sent)
        self.revision = response.revision
        for stream in streams:
            progress_requests = stream.progress_requests
            if not progress_requests or progress_requests[0] > self._responses_received:
                continue
            if stream.paused:
                progress_requests.clear()
                stream.is_progress_deferred = True
                continue
            if stream.awaits_watches:
                continue
            while progress_requests and progress_requests[0] <= self._responses_received:
                progress_requests.popleft()
            if stream.watches:
                stream.client.send_now(response.addressed(NO_WATCH))
