"""Parsing and validation of a client's endpoints and connection arguments, including etcdctl's variables."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from dualmode.client.allowed_addresses import dialable
from dualmode.client.core.cluster_guard import ClusterGuard
from dualmode.client.request_heads import RequestHeads
from dualmode.config.durations import SECOND, parse_duration
from dualmode.urls import Url, parse_address

if TYPE_CHECKING:
    from dualmode.edge.tls import ClientTls

#: About three years, which stands for "no timeout": gRPC cannot express a longer one.
FOREVER_SECONDS: Final = 1e8
_WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104
_TLS_ARGUMENTS: Final = ("ca_file", "cert_file", "key_file", "server_name")

_FILES: Final = {"ETCDCTL_CACERT": "ca_file", "ETCDCTL_CERT": "cert_file", "ETCDCTL_KEY": "key_file"}
_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})


class ServerEndpoint:
    """An endpoint and its TLS settings. Links key their connections by the identity of this object."""

    __slots__ = ("guard", "has_responded", "heads", "tls", "tls_failure", "url")

    def __init__(self, url: Url, tls: ClientTls | None, guard: ClusterGuard | None = None) -> None:
        """`guard` is shared by the endpoints of one client."""
        self.guard = guard or ClusterGuard([url])
        self.url = url
        self.tls = tls
        self.heads = RequestHeads(url)
        #: Whether any connection has got as far as HTTP/2.
        self.has_responded = False
        #: Why TLS failed on the connection that ended last, or an empty string if that ended in another way.
        self.tls_failure = ""


def endpoint_url(endpoint: str, tls_files: Iterable[str], insecure_transport: bool = True) -> str:
    """Add a scheme to a `host:port` endpoint as etcdctl does: https if a TLS file is given or TLS is required.

    `:port` means this machine.
    """
    if "://" in endpoint:
        return endpoint
    if endpoint.startswith(":") and endpoint[1:].isdigit():
        endpoint = "localhost" + endpoint
    is_secure = any(tls_files) or not insecure_transport
    return f"{'https' if is_secure else 'http'}://{endpoint}"


def servers_of(
    endpoints: tuple[str, ...],
    ca_file: str,
    cert_file: str,
    key_file: str,
    server_name: str,
    insecure: bool,
    key_password: str | bytes | None = None,
) -> list[ServerEndpoint]:
    """Parse endpoints, each a URL, a `host:port` or a comma-separated list. Raises StartError and TypeError."""
    if wrong := [type(one).__name__ for one in endpoints if not isinstance(one, str)]:
        raise TypeError(f"an endpoint must be a str, not {wrong[0]}; pass a list as Client(*endpoints)")
    texts = [text.strip() for one in endpoints for text in one.split(",") if text.strip()]
    urls = [parse_address(endpoint_url(text, (ca_file, cert_file, key_file))) for text in texts or ["localhost:2379"]]
    tls: ClientTls | None = None
    if any(url.is_tls for url in urls):
        from dualmode.edge.tls import ClientTls, ClientTlsOptions  # slow to import, and most `ctl` runs do without

        files = ca_file, cert_file, key_file
        tls = ClientTls(ClientTlsOptions(*files, server_name, insecure, protocols=("h2",), key_password=key_password))
    guard = ClusterGuard(urls)
    return [ServerEndpoint(url, tls if url.is_tls else None, guard) for url in urls]


def synchronized(
    current: list[ServerEndpoint], configured: list[ServerEndpoint], advertised: Sequence[str]
) -> list[ServerEndpoint]:
    """Return the endpoints to use, given the client URLs that the members advertise.

    The configured endpoints are always kept. An advertised URL is used only if the rule permits it and the client
    can reach it: it names a host, and it uses TLS only if the client has TLS settings.
    """
    tls = next((server.tls for server in configured if server.tls is not None), None)
    guard = configured[0].guard
    guard.rule.learn(
        url
        for url in dialable(advertised)
        if not url.is_unix and url.host not in _WILDCARDS and (tls is not None or not url.is_tls)
    )
    urls = guard.rule.learned
    kept = [server for server in current if server in configured or server.url in urls]
    known = {server.url for server in kept}
    return kept + [ServerEndpoint(url, tls, guard) for url in urls if url not in known]


def call_seconds(timeout: float | None) -> float:
    """Return a timeout as a finite number of seconds. Raises ValueError unless it is positive or None."""
    if timeout is None:
        return FOREVER_SECONDS
    if not timeout > 0:
        raise ValueError(f"timeout must be a positive number of seconds or None, not {timeout!r}")
    return min(timeout, FOREVER_SECONDS)


def check_arguments(
    endpoints: tuple[str, ...], servers: list[ServerEndpoint], user: str, password: str, *tls: str
) -> None:
    """Raise ValueError for a client argument that would have no effect."""
    if endpoints and not any(one.strip(", ") for one in endpoints):
        raise ValueError("the endpoint is an empty string; omit it to use localhost:2379")
    if password and not user:
        raise ValueError("password was given without user")
    given = next((name for name, value in zip(_TLS_ARGUMENTS, tls, strict=True) if value), "")
    plain = next((str(server.url) for server in servers if server.tls is None), "")
    if given and plain:
        raise ValueError(f"{given} requires TLS, but the endpoint {plain} does not use it; use https://")


def options_of(environment: Mapping[str, str], arguments: Mapping[str, Any]) -> tuple[tuple[str, ...], dict[str, Any]]:
    """Return a client's endpoints and keyword arguments, where `arguments` override the variables.

    Raises ValueError for a variable that the client cannot honour.
    """
    given = {name: value for name, value in environment.items() if name.startswith("ETCDCTL_") and value}
    if "ETCDCTL_DISCOVERY_SRV" in given:
        raise ValueError("ETCDCTL_DISCOVERY_SRV is not supported by this client; set ETCDCTL_ENDPOINTS instead")
    options: dict[str, Any] = {argument: given[name] for name, argument in _FILES.items() if name in given}
    password = given.get("ETCDCTL_PASSWORD", "")
    if "user" in arguments:
        options["password"] = password if arguments["user"] else ""
    elif "ETCDCTL_USER" in given:  # as in etcdctl, a colon belongs to the name if the password is separate
        name, _, inline_password = (
            (given["ETCDCTL_USER"], "", password) if password else given["ETCDCTL_USER"].partition(":")
        )
        options |= {"user": name, "password": inline_password}
    if "ETCDCTL_INSECURE_SKIP_TLS_VERIFY" in given:
        options["insecure"] = given["ETCDCTL_INSECURE_SKIP_TLS_VERIFY"] in _TRUE
    if "ETCDCTL_COMMAND_TIMEOUT" in given:
        options["timeout"] = parse_duration(given["ETCDCTL_COMMAND_TIMEOUT"]) / SECOND
    is_plain = given.get("ETCDCTL_INSECURE_TRANSPORT", "true") in _TRUE
    options |= arguments
    files = [options.get(name, "") for name in _FILES.values()]
    named = [one.strip() for one in given.get("ETCDCTL_ENDPOINTS", "" if is_plain else "localhost:2379").split(",")]
    return tuple(endpoint_url(one, files, is_plain) for one in named if one), options
