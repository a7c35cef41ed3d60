"""Per-client token buckets for requests and bytes.

Each bucket holds one second's allowance and is represented by the time at which it will be full again; taking tokens
moves that time forward. The size of a response is known only afterwards, so a client can go into debt for bytes, and
waits until the debt is repaid.
"""

from __future__ import annotations

from typing import Final

from dualmode.errors import LimitReached

#: The capacity of a bucket, so that a client with a low average rate can send a burst.
BURST_SECONDS: Final = 1.0
#: A tolerance for floating-point rounding.
_ROUNDING_SECONDS: Final = 1e-6
#: The maximum number of tracked clients, at about 250 bytes each. The least recently active is evicted first.
REMEMBERED_CLIENTS: Final = 10_000


class _Client:
    __slots__ = ("bytes_full_at", "requests_full_at")

    def __init__(self) -> None:
        self.requests_full_at = self.bytes_full_at = 0.0


class TokenBuckets:
    """The buckets of all clients, by name. A rate of 0 means no limit."""

    def __init__(self, requests_per_second: int, bytes_per_second: int, most: int = REMEMBERED_CLIENTS) -> None:
        self._requests_per_second = requests_per_second
        self._bytes_per_second = bytes_per_second
        self._most = most
        #: Ordered from the least to the most recently active.
        self._clients: dict[str, _Client] = {}
        #: Whether callers need to report sizes through `charge`.
        self.counts_bytes = bytes_per_second > 0
        #: The number of refused requests, by the name of the limiting option.
        self.refusals = {"max-requests-per-second": 0, "max-bytes-per-second": 0}

    def __len__(self) -> int:
        return len(self._clients)

    def take(self, name: str, now: float, patience_seconds: float = 0.0) -> float | LimitReached:
        """Charge one request and return its delay in seconds, or the error if that exceeds `patience_seconds`.

        A refused request costs nothing.
        """
        owed = self.debt(name, now, patience_seconds)
        if isinstance(owed, LimitReached):
            return owed
        client = self._client(name, now)
        full_at = self._full_after_request(client, now)
        early_seconds = full_at - BURST_SECONDS - now
        if early_seconds > patience_seconds + _ROUNDING_SECONDS:
            return self._refusal(
                "max-requests-per-second", f"{self._requests_per_second} requests", name, early_seconds
            )
        client.requests_full_at = full_at
        return max(owed, early_seconds) if early_seconds > _ROUNDING_SECONDS else owed

    def refund(self, name: str) -> None:
        """Undo the charge for a delayed request that was never served."""
        client = self._clients.get(name)
        if client is not None and self._requests_per_second:
            client.requests_full_at -= 1 / self._requests_per_second

    def debt(self, name: str, now: float, patience_seconds: float) -> float | LimitReached:
        """Return the seconds until a client has repaid its bytes, or the error if that exceeds `patience_seconds`."""
        client = self._clients.get(name)
        owed_seconds = 0.0 if client is None else client.bytes_full_at - BURST_SECONDS - now
        if owed_seconds <= _ROUNDING_SECONDS:
            return 0.0
        if owed_seconds > patience_seconds:
            return self._refusal("max-bytes-per-second", f"{self._bytes_per_second} bytes", name, owed_seconds)
        return owed_seconds

    def reserve(self, name: str, now: float) -> float:
        """Charge one request that can be delayed, and return the delay in seconds."""
        client = self._client(name, now)
        client.requests_full_at = self._full_after_request(client, now)
        return max(0.0, client.requests_full_at - BURST_SECONDS - now)

    def _full_after_request(self, client: _Client, now: float) -> float:
        rate = self._requests_per_second
        return max(client.requests_full_at, now) + 1 / rate if rate else now

    def charge(self, name: str, size_bytes: int, now: float) -> None:
        """Charge bytes that were sent or received."""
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
        """Evict the oldest clients that exceed the table's capacity, or whose refilled buckets hold no state."""
        while self._clients:
            name = next(iter(self._clients))
            oldest = self._clients[name]
            is_full = max(oldest.requests_full_at, oldest.bytes_full_at) <= now
            if not is_full and len(self._clients) < self._most:
                return
            del self._clients[name]
