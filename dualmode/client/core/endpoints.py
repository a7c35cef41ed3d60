"""Does: from what a program says of a cluster to the servers that a client calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dualmode.client.core.link import Server
from dualmode.client.endpoint_url import endpoint_url
from dualmode.urls import parse_address

if TYPE_CHECKING:
    from dualmode.edge.tls import ClientTls

#: Three years: the wire and the loops have no word for longer.
_FOREVER_SECONDS: Final = 1e8
_TLS_ARGUMENTS: Final = ("ca_file", "cert_file", "key_file", "server_name")


def servers_of(
    endpoints: tuple[str, ...], ca_file: str, cert_file: str, key_file: str, server_name: str, insecure: bool
) -> list[Server]:
    """Endpoints are URLs or `host:port`, also several in one text with commas between. Raises StartError, TypeError."""
    if wrong := [type(one).__name__ for one in endpoints if not isinstance(one, str)]:
        raise TypeError(f"an endpoint is a text, not {wrong[0]}: Client(*endpoints) takes a list of them")
    texts = [text.strip() for one in endpoints for text in one.split(",") if text.strip()]
    urls = [parse_address(endpoint_url(text, (ca_file, cert_file, key_file))) for text in texts or ["localhost:2379"]]
    tls: ClientTls | None = None
    if any(url.is_tls for url in urls):
        from dualmode.edge.tls import ClientTls, ClientTlsOptions  # a tenth of what a single call takes

        tls = ClientTls(ClientTlsOptions(ca_file, cert_file, key_file, server_name, insecure, protocols=("h2",)))
    return [Server(url, tls if url.is_tls else None) for url in urls]


def call_seconds(timeout: float | None) -> float:
    """How long a call may take. Raises ValueError for no time at all."""
    if timeout is None:
        return _FOREVER_SECONDS
    if not timeout > 0:
        raise ValueError(f"timeout is a number of seconds above 0, or None for no limit, not {timeout!r}")
    return min(timeout, _FOREVER_SECONDS)


def check_arguments(endpoints: tuple[str, ...], servers: list[Server], user: str, password: str, *tls: str) -> None:
    """Raises ValueError for an argument that would do nothing: who gives files for TLS relies on it."""
    if endpoints and not any(one.strip(", ") for one in endpoints):
        raise ValueError("the endpoint is an empty text; without any, it is localhost:2379")
    if password and not user:
        raise ValueError("a password needs a user")
    given = next((name for name, value in zip(_TLS_ARGUMENTS, tls, strict=True) if value), "")
    plain = next((str(server.url) for server in servers if server.tls is None), "")
    if given and plain:
        raise ValueError(f"{given} is for TLS, and {plain} is without: write https:// there")
