"""The matching of keep-alive responses to the clients that share an upstream stream.

A lease with a renewal in flight is not renewed again; the one response goes to all clients that wait for it. If the
member is lost, unanswered renewals are resent, which is harmless.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError


class Client(Protocol):
    """The part of `rpc.calls.ServerStream` that is needed here."""

    def send_now(self, message: bytes) -> None: ...

    def end(self, error: RpcError | None = None) -> None: ...


class _Renewal:
    """One keep-alive request of a client, and its response once that has arrived."""

    __slots__ = ("answer", "client")

    def __init__(self, client: Client) -> None:
        self.client = client
        self.answer: bytes | None = None


class KeepAlives:
    """The renewals in flight on one upstream stream. `send` writes a serialized LeaseKeepAliveRequest to it."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        #: The requests that wait for the next response, by lease ID.
        self._waiting: dict[int, list[_Renewal]] = {}
        #: Each client's requests, oldest first. Responses are sent in this order, as a member sends them.
        self._asked: dict[Client, deque[_Renewal]] = {}
        #: After a refusal: the leases that are renewed one at a time to find the refused one. The first is in flight.
        self._suspects: deque[int] = deque()

    def ask(self, client: Client, lease_id: int) -> None:
        """Renew a lease for `client`."""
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
        """Return whether `client` is still owed a response."""
        return client in self._asked

    def on_response(self, message: bytes) -> None:
        """Deliver a serialized LeaseKeepAliveResponse. Raises DecodeError if it is malformed."""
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
        """Send the unanswered renewals, or only the next suspect while searching for a refused lease."""
        for lease_id in [self._suspects[0]] if self._suspects else self._waiting:
            self._send_for(lease_id)

    def leave(self, client: Client) -> None:
        """Remove the requests of `client`. Other clients that wait for the same leases still get their responses."""
        self._asked.pop(client, None)
        for waiting in self._waiting.values():
            waiting[:] = [asked for asked in waiting if asked.client is not client]

    def _notify(self, client: Client) -> None:
        queue = self._asked[client]
        while queue and (response := queue[0].answer) is not None:
            queue.popleft()
            client.send_now(response)
        if not queue:
            del self._asked[client]

    def _send_for(self, lease_id: int) -> None:
        self._send(etcdserverpb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
