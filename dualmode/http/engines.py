"""Decides: which HTTP/2 engine a name (`--http2-engine`) stands for."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dualmode.http import native
from dualmode.http.interface import Classifier, HttpClientConnection, HttpServerConnection
from dualmode.http.options import Http2Options


@dataclass(frozen=True, slots=True)
class Engine:
    """What makes the connections of one engine."""

    server: Callable[[Classifier, Http2Options], HttpServerConnection]
    client: Callable[[Http2Options], HttpClientConnection]


def _h2_server(classify: Classifier, options: Http2Options) -> HttpServerConnection:
    from dualmode.http import h2_engine  # the package behind it is long to import, and seldom asked for

    return h2_engine.ServerConnection(classify, options)


def _h2_client(options: Http2Options) -> HttpClientConnection:
    from dualmode.http import h2_engine

    return h2_engine.ClientConnection(options)


#: By name; the first is the default.
ENGINES: Final[dict[str, Engine]] = {
    "native": Engine(native.ServerConnection, native.ClientConnection),
    "h2": Engine(_h2_server, _h2_client),
}
