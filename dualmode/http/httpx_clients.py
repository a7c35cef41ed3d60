"""The one place where httpx clients and transports are configured.

They ignore the environment, so that variables such as HTTP_PROXY and SSL_CERT_FILE cannot redirect a connection or
change which certificates are trusted. The number of connections is unlimited, because callers limit their own requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dualmode.runtime.lazy_imports import lazily
from dualmode.runtime.platform import keepalive_options
from dualmode.urls import decode_zone

if TYPE_CHECKING:
    import ssl

    import httpx
else:
    httpx = lazily("httpx")

#: The default number of idle connections to keep open, as in httpx.
IDLE_CONNECTIONS: Final = 20
#: The interval of TCP's probes. Only they reveal that a machine has restarted while a request waits for its response,
#: which for a snapshot may take minutes.
_KEEPALIVE_SECONDS: Final = 5


def new_transport(
    context: ssl.SSLContext | bool,
    *,
    idle_connections: int = IDLE_CONNECTIONS,
    local_address: str | None = None,
    unix_path: str | None = None,
) -> httpx.AsyncHTTPTransport:
    """Return a connection pool. Pass False as `context` only if it is never used for https."""
    return httpx.AsyncHTTPTransport(
        verify=context,
        trust_env=False,
        limits=httpx.Limits(max_connections=None, max_keepalive_connections=idle_connections),
        local_address=local_address,
        uds=unix_path,
        socket_options=None if unix_path else keepalive_options(_KEEPALIVE_SECONDS),
    )


def new_client(
    context: ssl.SSLContext | bool,
    *,
    timeout: httpx.Timeout | float | None = None,
    idle_connections: int = IDLE_CONNECTIONS,
    local_address: str | None = None,
    unix_path: str | None = None,
) -> httpx.AsyncClient:
    """Return a client on a new transport. Without `timeout`, the caller must limit the duration of each request."""
    transport = new_transport(
        context, idle_connections=idle_connections, local_address=local_address, unix_path=unix_path
    )
    return httpx.AsyncClient(
        transport=transport, timeout=timeout, trust_env=False, event_hooks={"request": [_decode_zone]}
    )


async def _decode_zone(request: httpx.Request) -> None:
    """Decode the IPv6 zone of a request's URL, which httpx would pass to the resolver as it is."""
    if "%" in request.url.host:
        request.url = request.url.copy_with(host=decode_zone(request.url.host))
