"""The HTTP/2 engines that `--http2-engine` selects from."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.http import native
from dualmode.http.interface import Classifier, HttpClientConnection, HttpServerConnection
from dualmode.http.options import Http2Options
from dualmode.runtime.frozen import frozen


@frozen
class Engine:
    """The connection factories of one engine."""

    server: Callable[[Classifier, Http2Options], HttpServerConnection]
    client: Callable[[Http2Options], HttpClientConnection]


def _h2_server(classify: Classifier, options: Http2Options) -> HttpServerConnection:
    from dualmode.http import h2_engine  # slow to import and rarely used

    return h2_engine.ServerConnection(classify, options)


def _h2_client(options: Http2Options) -> HttpClientConnection:
    from dualmode.http import h2_engine

    return h2_engine.ClientConnection(options)


#: The engines by name. The first is the default.
ENGINES: Final[dict[str, Engine]] = {
    "native": Engine(native.ServerConnection, native.ClientConnection),
    "h2": Engine(_h2_server, _h2_client),
}
