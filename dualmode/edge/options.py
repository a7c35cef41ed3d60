"""The options of a server: its HTTP engines, TLS, limits and timeouts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field
from typing import TYPE_CHECKING, Any, Final

from dualmode import limits
from dualmode.edge.admission import Admission
from dualmode.edge.tls import ServerTls
from dualmode.errors import StartError
from dualmode.http.interface import Classifier, HttpServerConnection
from dualmode.http.native import ServerConnection
from dualmode.http.routing import Mux
from dualmode.runtime import platform
from dualmode.runtime.frozen import frozen
from dualmode.runtime.memory_budget import (
    MemoryBudget,
)

if TYPE_CHECKING:
    from dualmode.http.h1 import Http1ServerConnection

#: The time limit from accepting a connection to the end of its TLS handshake.
HANDSHAKE_TIMEOUT_SECONDS: Final = 10.0

#: The input that is handled between two looks at the clock. It holds at most 455 frames or about 100 requests.
INPUT_CHUNK_BYTES: Final = 4 * 1024

#: File descriptors reserved for files, peers and the store, as in etcd. Under a high limit the store gets more.
RESERVED_DESCRIPTORS: Final = 150
#: The most that a proxy reserves in place of a store's files, for its upstream connections and spooled responses.
_PROXY_DESCRIPTORS: Final = 1024


def connection_limit(descriptor_limit: Callable[[], int] = platform.descriptor_limit, *, has_store: bool = True) -> int:
    """Return how many connections the descriptor limit leaves room for.

    Like etcd, raises StartError if there is room for none.
    """
    soft = descriptor_limit()
    if soft <= RESERVED_DESCRIPTORS:
        raise StartError(
            f"the limit of {soft} open files leaves none for clients ({RESERVED_DESCRIPTORS} are reserved); "
            "raise it (ulimit -n, LimitNOFILE=)"
        )
    files = limits.store_open_files(soft)
    if not has_store:
        files = min(files, _PROXY_DESCRIPTORS)
    return soft - RESERVED_DESCRIPTORS - (files - limits.MIN_STORE_OPEN_FILES)


def new_http1_engine(classify: Classifier, scheme: bytes, **options: Any) -> Http1ServerConnection:
    """Create the engine of an HTTP/1.1 connection. It is imported on first use, because h11 is slow to import."""
    from dualmode.http.h1 import Http1ServerConnection

    return Http1ServerConnection(classify, scheme, **options)


@frozen
class ServerOptions:
    """The options of a `Server`, with dualmode's defaults."""

    #: Creates the engine of an HTTP/2 connection, as selected by `--http2-engine`.
    http2: Callable[[Classifier], HttpServerConnection] = ServerConnection
    #: If set, it replaces `http2` on connections with TLS.
    http2_over_tls: Callable[[Classifier], HttpServerConnection] | None = None
    #: Creates the engine of an HTTP/1.1 connection, given the scheme of its requests.
    http1: Callable[[Classifier, bytes], Http1ServerConnection] = new_http1_engine
    #: If False, an HTTP/2 connection is closed without any output.
    serves_http2: bool = True
    #: Required if a listener accepts TLS.
    tls: ServerTls | None = None
    #: Returns the mux that tells a client why its certificate is not admitted. With None, its connection is closed.
    refusing_mux: Callable[[str], Mux] | None = None
    connections: int = field(default_factory=connection_limit)
    #: Enforces `--max-connections` and `--max-connections-per-address`. The default has no limits.
    admission: Admission = field(default_factory=Admission)
    #: Pays for the connections' requests and output. With None, as for peers, nothing waits and nothing is refused.
    budget: MemoryBudget | None = None
    #: Returns whether a request for a path may wait indefinitely for other requests, as for a lock.
    waits_indefinitely: Callable[[bytes], bool] | None = None
    #: The paths of the streams that later calls must not overtake, each with the event-loop iterations that its tasks
    #: need to act on a message (see `call_order.py`).
    head_starts: dict[bytes, int] = field(default_factory=dict)
    #: Called with the time at every tick, before the connections are checked. They expire call deadlines.
    on_tick: tuple[Callable[[float], None], ...] = ()
    #: Called when a client may have abandoned a request, so that queued work can be skipped.
    on_reset: Callable[[], None] = lambda: None
    #: A larger read is handled in chunks of this size.
    chunk_bytes: int = INPUT_CHUNK_BYTES
    #: How long one read's input is handled before the rest of it waits for a later event-loop iteration.
    read_seconds: float = 0.01
    #: The interval at which timers are checked.
    tick_seconds: float = limits.TICK_SECONDS
    #: The time allowed from accept until the protocol is known, including the TLS handshake.
    handshake_timeout_seconds: float = HANDSHAKE_TIMEOUT_SECONDS
    #: How long to wait for the peer to close after the last byte has been sent.
    linger_seconds: float = limits.LINGER_SECONDS
    #: How long accepting pauses when the process is out of descriptors.
    accept_pause_seconds: float = limits.ACCEPT_PAUSE_SECONDS
    #: Reading from a peer pauses while it has left more than this unread.
    unsent_bytes: int = limits.CONNECTION_UNSENT_BYTES
    #: Whether open connections are closed when their client certificate expires. A loss of trust always closes them.
    closes_expired_connections: bool = False
    #: The age at which a connection is closed gracefully, give or take 10%. 0 means no limit.
    max_age_seconds: float = 0.0
    #: How long calls may continue after that. 0 means no limit.
    max_age_grace_seconds: float = 0.0
