"""The certificates of the connected clients that expire first.

An application's certificate is in none of a server's files, so only the connections show when it expires. They are
sampled in the background, which costs a request nothing. A client that has left, or has connected again with a renewed
certificate, is missing from the next sample.

A connection keeps the certificate of its handshake, even if the client has renewed its file since. A certificate that
is renewed every hour or day would thus soon look expired on every lasting connection, so those are left out.
"""

from __future__ import annotations

import heapq
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from dualmode.runtime import log
from dualmode.runtime.certificate_expiry import CLIENT_REMEDY, client_label, describe_expiry, is_due
from dualmode.runtime.lazy_imports import import_in_thread

if TYPE_CHECKING:
    from dualmode.edge.connection import Connection

#: Prometheus commonly scrapes at this interval.
SAMPLE_SECONDS: Final = 15.0
#: Each certificate adds two series to the metrics, and a sentence to a finding.
MAX_CERTIFICATES: Final = 10
#: Only programs renew certificates with a shorter life. Vault's and SPIFFE's commonly last between 1 and 72 hours.
_MIN_LIFETIME_SECONDS: Final = 6 * 86_400
#: Parsing that many certificates takes about 3 ms.
_CONNECTIONS_PER_STEP: Final = 100
#: The longest common name that X.509 allows. OpenSSL accepts longer ones.
_NAME_CHARACTERS: Final = 64

_log = log.get("edge")


class ClientCertificate(NamedTuple):
    """The certificate with which a client has connected. Times are in Unix seconds."""

    #: It has only the serial number, so any caller may see it.
    label: str
    expires_at: float
    lifetime_seconds: float
    #: The common name and the address. A common name is a user's name, which only root may list.
    holder: str

    def is_due(self, now: float) -> bool:
        """Return whether it has expired or soon will."""
        return is_due(self.expires_at - now, self.lifetime_seconds)


class ConnectedClients:
    """A sampler of the certificates on a server's open connections."""

    def __init__(
        self, connections: Callable[[], Sequence[Connection]] = tuple, now: Callable[[], float] = lambda: time.time()
    ) -> None:
        self._connections = connections
        self._now = now
        #: The last sample: those that are due, and then the others, each in the order of their expiry.
        self.certificates: list[ClientCertificate] = []

    async def run(self) -> None:
        """Sample until cancelled, and log each certificate that has become due."""
        logged: set[str] = set()
        while True:
            await trio.sleep(SAMPLE_SECONDS)
            await self.sample()
            due = {one.label: one for one in self.certificates if one.is_due(self._now())}
            for one in (due[label] for label in due if label not in logged):
                state = describe_expiry(one.expires_at - self._now())
                _log.warning(f"{one.label} {state}", client=one.holder, remedy=CLIENT_REMEDY)
            logged = set(due)

    async def sample(self) -> None:
        """Update `certificates`."""
        connections, now = self._connections(), self._now()
        kept: list[ClientCertificate] = []
        for start in range(0, len(connections), _CONNECTIONS_PER_STEP):
            step = connections[start : start + _CONNECTIONS_PER_STEP]
            if callers := {der: one for one in step if (der := one.client_certificate())}:
                await import_in_thread("dualmode.edge.tls.certificates")
                kept = _most_urgent([*kept, *filter(None, map(_parse, callers, callers.values()))], now)
            await trio.lowlevel.checkpoint()
        self.certificates = kept


def _most_urgent(certificates: Iterable[ClientCertificate], now: float) -> list[ClientCertificate]:
    """Return the certificates to keep. A week's certificate with 3 days left must not displace a year's with 5."""
    distinct = {(one.label, one.expires_at): one for one in certificates}
    return heapq.nsmallest(MAX_CERTIFICATES, distinct.values(), key=lambda one: (not one.is_due(now), one.expires_at))


def _parse(der: bytes, connection: Connection) -> ClientCertificate | None:
    """Return a connection's certificate, or None if it is short-lived or only OpenSSL can parse it."""
    from dualmode.edge.tls.certificates import read_der  # slow to import

    if (certificate := read_der(der)) is None:
        return None
    expires_at = certificate.not_valid_after_utc.timestamp()
    lifetime_seconds = expires_at - certificate.not_valid_before_utc.timestamp()
    if lifetime_seconds < _MIN_LIFETIME_SECONDS:
        return None
    name, address = (connection.peer.common_name or "")[:_NAME_CHARACTERS], connection.peer.address
    holder = f"{name!r} at {address}" if name else address
    return ClientCertificate(client_label(certificate.serial_number), expires_at, lifetime_seconds, holder)
