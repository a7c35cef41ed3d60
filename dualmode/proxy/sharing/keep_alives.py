"""Decides: whom the answer to a keep-alive is for, where many clients keep leases alive on one stream.

A lease that is asked for while an answer is on its way is not asked for again: that answer is for all who wait. When
the member is lost, what is not answered is asked at the next one; to renew a lease twice does no harm.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError


class Client(Protocol):
    """One client's stream (`rpc.calls.ServerStream`, as far as it is needed)."""

    def send_now(self, message: bytes) -> None: ...

    def end(self, error: RpcError | None = None) -> None: ...


class _Renewal:
    """One request of a client."""

    __slots__ = ("answer", "client")

    def __init__(self, client: Client) -> None:
        self.client = client
        self.answer: bytes | None = None


class KeepAlives:
    """Of one user. `send` takes LeaseKeepAliveRequests for the stream at the member."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        #: By lease: the requests that its next answer is for.
        self._waiting: dict[int, list[_Renewal]] = {}
        #: By client, oldest first: answers leave in the order of the requests, as members have it.
        self._asked: dict[Client, deque[_Renewal]] = {}
        #: After a refusal: the leases that are renewed one at a time to find the refused one. The first is in flight.
        self._suspects: deque[int] = deque()

    def ask(self, client: Client, lease_id: int) -> None:
        """A client keeps a lease alive."""
        asked = _Renewal(client)
        self._asked.setdefault(client, deque()).append(asked)
        waiting = self._waiting.get(lease_id)
        if waiting is None:
            self._waiting[lease_id] = [asked]
            if not self._suspects:
                self._send_for(lease_id)
        else:
            waiting.append(asked)

    def awaits(self, client: Client) -> bool:
        """Whether an answer to this client is still to come."""
        return client in self._asked

    def on_response(self, message: bytes) -> None:
        """A LeaseKeepAliveResponse has come. Raises DecodeError when it is none."""
        lease_id = etcdserverpb.LeaseKeepAliveResponse.FromString(message).ID
        answered = self._waiting.pop(lease_id, [])
        for asked in answered:
            asked.answer = message
        for client in dict.fromkeys(asked.client for asked in answered):
            self._notify(client)
        if self._suspects and self._suspects[0] == lease_id:
            self._suspects.popleft()
            self.resend()

    @property
    def is_waiting(self) -> bool:
        """Whether any renewal is unanswered."""
        return bool(self._waiting)

    def on_refusal(self) -> list[Client]:
        """Handle a refusal that ended the upstream stream, and return the clients that asked for the refused lease.

        The error does not name the lease. If several were in flight, no client is returned yet, and they are renewed
        one at a time on the next stream.
        """
        if not self._suspects:
            self._suspects.extend(self._waiting)
            if len(self._suspects) > 1:
                return []
        refused = list(dict.fromkeys(asked.client for asked in self._waiting.pop(self._suspects.popleft())))
        for client in refused:
            self.leave(client)
        # The other renewals can be sent together again; another refusal starts another search.
        self._suspects.clear()
        self._waiting = {lease_id: waiting for lease_id, waiting in self._waiting.items() if waiting}
        return refused

    def resend(self) -> None:
        """There is another member."""
        for lease_id in [self._suspects[0]] if self._suspects else self._waiting:
            self._send_for(lease_id)

    def leave(self, client: Client) -> None:
        """A client is gone. Who else waits for the same answer still gets it."""
        self._asked.pop(client, None)
        for waiting in self._waiting.values():
            waiting[:] = [asked for asked in waiting if asked.client is not client]

    def _notify(self, client: Client) -> None:
        queue = self._asked[client]
        while queue and (answer := queue[0].answer) is not None:
            queue.popleft()
            client.send_now(answer)
        if not queue:
            del self._asked[client]

    def _send_for(self, lease_id: int) -> None:
        self._send(etcdserverpb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
