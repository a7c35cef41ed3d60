"""Decides: whether a client has asked for its share already, and when it may come back. Time is an argument.

Each client has two token buckets, for requests and for bytes, that hold what one second brings. Of a bucket only the
time is kept at which it will be full again: to take from it moves that time on. What an answer takes is known when it
is made, so bytes may be owed: the client waits until they are paid back.
"""

from __future__ import annotations

from typing import Final

from dualmode.errors import LimitReached

#: What a bucket holds: clients that ask little, but all at once, are not to notice a limit.
BURST_SECONDS: Final = 1.0
#: Sums of fractions are not exact.
_ROUNDING_SECONDS: Final = 1e-6
#: Clients that are remembered, some 250 bytes each. Those that have not asked for longest go first.
REMEMBERED_CLIENTS: Final = 10_000


class _Client:
    __slots__ = ("bytes_full_at", "requests_full_at")

    def __init__(self) -> None:
        self.requests_full_at = self.bytes_full_at = 0.0


class TokenBuckets:
    """Of all clients, by name. 0 is no limit."""

    def __init__(self, requests_per_second: int, bytes_per_second: int, most: int = REMEMBERED_CLIENTS) -> None:
        self._requests_per_second = requests_per_second
        self._bytes_per_second = bytes_per_second
        self._most = most
        #: The one that has not asked for longest first.
        self._clients: dict[str, _Client] = {}
        #: Whether anybody needs to tell how long answers are.
        self.counts_bytes = bytes_per_second > 0
        #: Requests that were refused, by the option that has the limit.
        self.refusals = {"max-requests-per-second": 0, "max-bytes-per-second": 0}

    def __len__(self) -> int:
        return len(self._clients)

    def take(self, name: str, now: float) -> LimitReached | None:
        """One request; the refusal when it is too much. What is refused takes nothing."""
        client = self._client(name, now)
        owed_seconds = client.bytes_full_at - BURST_SECONDS - now
        if owed_seconds > _ROUNDING_SECONDS:
            return self._refusal("max-bytes-per-second", f"{self._bytes_per_second} bytes", name, owed_seconds)
        full_at = self._full_after_request(client, now)
        early_seconds = full_at - BURST_SECONDS - now
        if early_seconds > _ROUNDING_SECONDS:
            return self._refusal(
                "max-requests-per-second", f"{self._requests_per_second} requests", name, early_seconds
            )
        client.requests_full_at = full_at
        return None

    def reserve(self, name: str, now: float) -> float:
        """One request that can wait: for how many seconds it has to."""
        client = self._client(name, now)
        client.requests_full_at = self._full_after_request(client, now)
        return max(0.0, client.requests_full_at - BURST_SECONDS - now)

    def _full_after_request(self, client: _Client, now: float) -> float:
        rate = self._requests_per_second
        return max(client.requests_full_at, now) + 1 / rate if rate else now

    def charge(self, name: str, size_bytes: int, now: float) -> None:
        """So much was sent or received."""
        if self.counts_bytes:
            client = self._client(name, now)
            client.bytes_full_at = max(client.bytes_full_at, now) + size_bytes / self._bytes_per_second

    def _refusal(self, option: str, allowed: str, name: str, wait_seconds: float) -> LimitReached:
        self.refusals[option] += 1
        return LimitReached(option, f"{allowed} a second for {name}", wait_seconds)

    def _client(self, name: str, now: float) -> _Client:
        client = self._clients.pop(name, None)
        if client is None:
            client = _Client()
            self._evict(now)
        self._clients[name] = client
        return client

    def _evict(self, now: float) -> None:
        """Whose buckets are full again is as good as one who has never been here."""
        while self._clients:
            name = next(iter(self._clients))
            oldest = self._clients[name]
            is_full = max(oldest.requests_full_at, oldest.bytes_full_at) <= now
            if not is_full and len(self._clients) < self._most:
                return
            del self._clients[name]
