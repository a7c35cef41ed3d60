"""The sockets that a list of listen URLs requires, and the protocols that each accepts.

As in etcd, URLs with the same address share a socket. `http://h:p` and `https://h:p` together make one port that
accepts both, distinguished by the first bytes (`edge/sniff.py`).
"""

from __future__ import annotations

from collections.abc import Iterable

from dualmode.runtime.frozen import frozen
from dualmode.urls import Url, parse_address


@frozen
class ListenSocket:
    """An address to bind, and whether it accepts plaintext, TLS or both."""

    target: Url
    allows_plain: bool
    allows_tls: bool

    @property
    def urls(self) -> tuple[str, ...]:
        """The listen URLs that this socket serves."""
        plain, tls = ("unix", "unixs") if self.target.is_unix else ("http", "https")
        kinds = [scheme for scheme, allowed in ((plain, self.allows_plain), (tls, self.allows_tls)) if allowed]
        return tuple(str(self.target._replace(scheme=scheme)) for scheme in kinds)


def listen_sockets(urls: Iterable[str]) -> list[ListenSocket]:
    """Return one ListenSocket per address, in order of first appearance. Raises StartError for an invalid URL."""
    found: dict[str, ListenSocket] = {}
    for url in urls:
        target = parse_address(url)
        # Port 0 means "any free port", so two of them are two sockets.
        key = target.address if target.is_unix or target.port else f"{url} {len(found)}"
        known = found.get(key)
        found[key] = ListenSocket(
            known.target if known else target,
            allows_plain=not target.is_tls or (known is not None and known.allows_plain),
            allows_tls=target.is_tls or (known is not None and known.allows_tls),
        )
    return list(found.values())
