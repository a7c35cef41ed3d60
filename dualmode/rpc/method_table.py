"""The table of a server's methods, with their counters, their hooks and the state that their calls share."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from dualmode import limits
from dualmode.api.methods import METHODS
from dualmode.errors import Code, RpcError
from dualmode.rpc.calls import ClientCall, Kind, Metadata, Method
from dualmode.rpc.counters import MethodCounters
from dualmode.rpc.timeouts import Deadlines

#: The default limit for a request message. As in etcd, it is `--max-request-bytes` plus 512 KiB.
RECEIVED_BYTES: Final = limits.MAX_REQUEST_BYTES + limits.GRPC_OVERHEAD_BYTES

#: Raises `RpcError` to refuse a call, for example without a leader or on a learner. It runs on the hot path.
BeforeCall = Callable[[Metadata, Method], None]
#: Raises `RpcError` if the method needs a user and the call has none. It runs before a large or compressed request is
#: expanded, and does not replace the handler's permission checks.
CheckIdentity = Callable[[ClientCall, Method], None]


def allow(_metadata: Metadata, _method: Method) -> None:
    """Allow every call."""


def allow_anyone(_call: ClientCall, _method: Method) -> None:
    """Require no user."""


@dataclass(frozen=True, slots=True)
class Shared:
    """The state that all calls of one table share."""

    before_call: BeforeCall = allow
    #: The size limit for one request message.
    receive_limit_bytes: int = RECEIVED_BYTES
    #: Its `tick` must be passed to the server's `on_tick`.
    deadlines: Deadlines = field(default_factory=Deadlines)
    check_identity: CheckIdentity = allow_anyone
    #: The limit on a transaction's comparisons and operations at all levels together.
    total_operations: int = limits.MAX_TXN_OPERATIONS * limits.NESTED_TXN_FACTOR


@dataclass(frozen=True, slots=True)
class MethodEntry:
    """A method with its counters and shared state."""

    method: Method
    counters: MethodCounters
    shared: Shared

    @property
    def json_paths(self) -> tuple[str, ...]:
        """The method's JSON gateway paths: its own, or else those in `api.methods`."""
        row = METHODS.get(f"{self.method.service}/{self.method.name}")
        return self.method.json_paths or (() if row is None else row.json_paths)


class MethodTable:
    """All methods of one server, by gRPC path."""

    def __init__(self, methods: Iterable[Method], shared: Shared | None = None) -> None:
        self.shared = shared or Shared()
        self.entries: dict[bytes, MethodEntry] = {}
        for method in methods:
            assert method.path not in self.entries, f"{method.path!r} is registered twice"
            counters = MethodCounters(Kind.UNARY if method.has_unary_handler else method.kind)
            self.entries[method.path] = MethodEntry(method, counters, self.shared)
        self.services = frozenset(entry.method.service for entry in self.entries.values())

    def unknown(self, path: bytes) -> RpcError:
        """Return grpc-go's error for a path that is not in the table."""
        service, slash, name = path.decode("utf-8", "replace").removeprefix("/").rpartition("/")
        if not slash:
            return RpcError(Code.UNIMPLEMENTED, f'malformed method name: "{path.decode("utf-8", "replace")}"')
        if service not in self.services:
            return RpcError(Code.UNIMPLEMENTED, f"unknown service {service}")
        return RpcError(Code.UNIMPLEMENTED, f"unknown method {name} for service {service}")
