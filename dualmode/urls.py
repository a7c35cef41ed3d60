"""Parse the URLs of listeners, members and endpoints by etcd's rules.

A URL is `scheme://host:port` with http or https, or `unix://path` or `unixs://path`, where everything after the slashes
is the path of a socket file. Nothing may follow the port. The host may be empty; the caller decides whether that is
acceptable.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dualmode.errors import StartError

SCHEMES: Final = ("http", "https", "unix", "unixs")
_LABEL_CHARACTERS: Final = 63
_PORTS: Final = 65_536


class Url(NamedTuple):
    """A parsed URL. `str(url)` returns its text."""

    scheme: str
    host: str = ""  # As written, but without the brackets of an IPv6 address.
    port: int = 0
    path: str = ""  # The path of a Unix socket.

    @property
    def is_unix(self) -> bool:
        return self.scheme in ("unix", "unixs")

    @property
    def is_tls(self) -> bool:
        return self.scheme in ("https", "unixs")

    @property
    def socket_host(self) -> str:
        """The host to resolve, bind or connect to."""
        return _in_ascii(decode_zone(self.host))

    @property
    def address(self) -> str:
        """The address as `host:port`, or the path of the Unix socket."""
        if self.is_unix:
            return self.path
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"


def parse_url(text: str) -> Url:
    """Parse a URL. Raises `ValueError` with etcd's message if it is invalid."""
    scheme, separator, rest = text.strip().partition("://")
    scheme = scheme.lower()
    if "@" in text and scheme not in ("unix", "unixs"):  # The other errors would repeat the password.
        address = text.rpartition("@")[2]
        raise ValueError(f'URL address does not have the form "host:port": remove the credentials before @{address}')
    if not separator or scheme not in SCHEMES:
        raise ValueError(f"URL scheme must be http, https, unix, or unixs: {text}")
    if scheme in ("unix", "unixs"):
        if not rest or "\0" in rest:
            raise ValueError(f"URL must have a socket path: {text}")
        return Url(scheme, path=rest)
    authority, _, path = rest.partition("/")
    if path:
        raise ValueError(f"URL must not contain a path: {text}")
    host, port = _split_authority(text, authority)
    return Url(scheme, host, port)


def parse_endpoint(text: str) -> Url:
    """Parse an endpoint as etcdctl does: a URL, or `host:port`, which means http. Raises `ValueError`."""
    return parse_url(text if "://" in text else f"http://{text.strip()}")


def parse_address(text: str) -> Url:
    """Parse an endpoint to bind or connect to, which must have a host. Raises `StartError` that names the URL."""
    try:
        url = parse_endpoint(text)
    except ValueError as error:
        raise StartError(str(error)) from None
    if not url.is_unix and not url.host:
        raise StartError(f"URL must name a host: {text}")
    return url


def decode_zone(host: str) -> str:
    """Return a URL's host as the system spells it: `fe80::1%25eth0` is `fe80::1%eth0` (RFC 6874).

    A bare percent sign is accepted too, so `%25` alone is the interface with that number.
    """
    address, _, zone = host.partition("%25")
    return f"{address}%{zone}" if zone and ":" in address else host


def is_loopback(host: str) -> bool:
    """Return whether `host` is `localhost` or a loopback address. No name is resolved."""
    import ipaddress  # Imported late, because parsing rarely needs it.

    try:
        return host.lower() == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _in_ascii(host: str) -> str:
    """Return `host` as DNS spells it. Raises UnicodeError if it cannot."""
    return host if host.isascii() else host.encode("idna").decode()  # The codec is slow to import.


def _is_host_name(host: str) -> bool:
    """Return whether `host` can be looked up. For others, Python's resolver raises UnicodeError instead of OSError."""
    try:
        return all(0 < len(label) <= _LABEL_CHARACTERS for label in _in_ascii(host).removesuffix(".").split("."))
    except UnicodeError:
        return False


def _split_authority(text: str, authority: str) -> tuple[str, int]:
    if any(character in authority for character in "?#\\") or not authority.isprintable() or " " in authority:
        raise ValueError(f'URL address does not have the form "host:port": {text}')
    if authority.startswith("["):
        host, bracket, port_text = authority[1:].partition("]:")
        well_formed = bool(bracket) and _is_ip_address(host)
    else:
        host, separator, port_text = authority.rpartition(":")
        well_formed = bool(separator) and ":" not in host and "[" not in host and "]" not in host
    if not well_formed or not (port_text.isascii() and port_text.isdigit()):
        raise ValueError(f'URL address does not have the form "host:port": {text}')
    if len(port_text) > len(str(_PORTS)) or int(port_text) >= _PORTS:
        raise ValueError(f"URL port must be below {_PORTS}: {text}")
    if host and not _is_host_name(host):
        raise ValueError(f"URL host must have 1 to {_LABEL_CHARACTERS} characters between its dots: {text}")
    return host, int(port_text)


def _is_ip_address(host: str) -> bool:
    """Return whether `host` may appear in brackets. Go also accepts an IPv4 address there."""
    import ipaddress  # Imported late, because few hosts are in brackets.

    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True
