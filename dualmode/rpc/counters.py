"""Per-method counters, kept as plain integers that the metrics page reads."""

from __future__ import annotations

from dualmode.errors import Code, RpcError
from dualmode.rpc.calls import Kind


class MethodCounters:
    """The counters of one method.

    A unary call receives one message and, if it succeeds, sends one, so its message counts are derived from the call
    counts. A split response counts its further messages like a stream.
    """

    __slots__ = (
        "_is_unary",
        "_received",
        "_sent",
        "errors",
        "failed",
        "last_clients",
        "ok",
        "received_bytes",
        "sent_bytes",
        "started",
    )

    def __init__(self, kind: Kind) -> None:
        self._is_unary = kind is Kind.UNARY
        self.started = 0
        #: The number of calls that ended with OK.
        self.ok = 0
        #: The number of failed calls, by code.
        self.failed: dict[Code, int] = {}
        #: The number of failed unary calls by message, without its details in parentheses. Only the messages that a
        #: reader has added are counted, so clients cannot grow it.
        self.errors: dict[str, int] = {}
        #: The address of the client that last got each of those messages.
        self.last_clients: dict[str, str] = {}
        #: Uncompressed message bytes, without headers and framing, as etcd counts them.
        self.received_bytes = 0
        self.sent_bytes = 0
        self._received = 0
        self._sent = 0

    def ended(self, code: Code) -> None:
        """Count a call that ended with `code`."""
        if code is Code.OK:
            self.ok += 1
        else:
            self.failed[code] = self.failed.get(code, 0) + 1

    def failed_with(self, error: RpcError, address: str) -> None:
        """Count a call from `address` that ended with `error`."""
        self.ended(error.code)
        message = error.message.partition(" (")[0]
        if message in self.errors:
            self.errors[message] += 1
            self.last_clients[message] = address

    def handled(self, code: Code) -> int:
        """Return how many calls ended with `code`."""
        return self.ok if code is Code.OK else self.failed.get(code, 0)

    def received_one(self, size_bytes: int) -> None:
        """Count one request message of a stream."""
        self._received += 1
        self.received_bytes += size_bytes

    def received_many(self, count: int, size_bytes: int) -> None:
        """Count several request messages of a stream."""
        self._received += count
        self.received_bytes += size_bytes

    def sent_one(self, size_bytes: int) -> None:
        """Count one response message of a stream."""
        self._sent += 1
        self.sent_bytes += size_bytes

    def sent_many(self, count: int, size_bytes: int) -> None:
        """Count several response messages of a stream."""
        self._sent += count
        self.sent_bytes += size_bytes

    @property
    def messages_received(self) -> int:
        return self.started if self._is_unary else self._received

    @property
    def messages_sent(self) -> int:
        return self.ok + self._sent if self._is_unary else self._sent
