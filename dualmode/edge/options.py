"""Decides: how a server serves: its engines, its TLS, and how much and how long it bears with a client."""

from __future__ import annotations

import resource
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from dualmode import limits
from dualmode.edge.admission import Admission
from dualmode.edge.tls import ServerTls
from dualmode.errors import StartError
from dualmode.http.h1 import Http1ServerConnection
from dualmode.http.interface import Classifier, HttpServerConnection
from dualmode.http.native import ServerConnection

#: Descriptors kept back from client connections for files, peers and the store (etcd keeps 150).
RESERVED_DESCRIPTORS: Final = 150


def connection_limit(getrlimit: Callable[[int], tuple[int, int]] = resource.getrlimit) -> int:
    """How many connections this process may hold: its descriptor limit less what everything else needs.

    Raises StartError when nothing is left, as etcd does.
    """
    soft, _ = getrlimit(resource.RLIMIT_NOFILE)
    if soft <= RESERVED_DESCRIPTORS:
        raise StartError(
            f"the limit of {soft} open files leaves none for clients ({RESERVED_DESCRIPTORS} are reserved); "
            "raise it (ulimit -n, LimitNOFILE=)"
        )
    return soft - RESERVED_DESCRIPTORS


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """How to serve; the defaults are the program's own."""

    #: Makes the engine of an HTTP/2 connection: where `--http2-engine` arrives.
    http2: Callable[[Classifier], HttpServerConnection] = ServerConnection
    #: The same for HTTP/1.1, with the scheme of its requests.
    http1: Callable[[Classifier, bytes], Http1ServerConnection] = Http1ServerConnection
    #: Needed when a listener allows TLS.
    tls: ServerTls | None = None
    connections: int = field(default_factory=connection_limit)
    #: Who else may not stay: where `--max-connections` arrives. Its own without limits, unless given.
    admission: Admission = field(default_factory=Admission)
    #: Called at every tick with the time, before the connections: deadlines of calls live there.
    on_tick: tuple[Callable[[float], None], ...] = ()
    #: Called when a client has given up what it had asked for: who has it waiting need not begin with it.
    on_reset: Callable[[], None] = lambda: None
    #: How often connections look at their timers.
    tick_seconds: float = limits.TICK_SECONDS
    #: From accept to the end of the TLS handshake.
    handshake_timeout_seconds: float = limits.HANDSHAKE_TIMEOUT_SECONDS
    #: After the last byte is sent the peer's end is waited for so long.
    linger_seconds: float = limits.LINGER_SECONDS
    #: Accepting pauses so long when there is no descriptor left.
    accept_pause_seconds: float = limits.ACCEPT_PAUSE_SECONDS
    #: A peer that leaves more than this unread is not read from.
    unsent_bytes: int = limits.CONNECTION_UNSENT_BYTES
    #: Whether open connections are closed when their client certificate expires or is revoked.
    enforces_revocation: bool = False
    #: The age at which a connection is closed gracefully, give or take 10%. 0 means no limit.
    max_age_seconds: float = 0.0
    #: How long calls may continue after that. 0 means no limit.
    max_age_grace_seconds: float = 0.0
