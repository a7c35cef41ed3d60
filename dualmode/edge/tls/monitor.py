"""A periodic check of a program's certificate files, reported in the log and as a metric."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from dualmode.edge.tls.pem import describe_skipped
from dualmode.runtime import log
from dualmode.runtime.certificate_expiry import (
    describe_expired_issuer,
    describe_expiry,
    notice_seconds,
    self_signed_remedy,
)
from dualmode.runtime.lazy_imports import import_in_thread, lazily

if TYPE_CHECKING:
    from cryptography import x509

    from dualmode.edge.tls import ClientTls, ServerTls, bundles, certificates, compatibility
    from dualmode.edge.tls.connected_clients import ClientCertificate
else:  # slow to import, and not needed by a server without TLS
    bundles = lazily("dualmode.edge.tls.bundles")
    certificates, compatibility = lazily("dualmode.edge.tls.certificates"), lazily("dualmode.edge.tls.compatibility")

#: Warnings start this long before a certificate expires, unless it is short-lived.
EXPIRY_NOTICE: Final = timedelta(days=30)
CHECK_INTERVAL_SECONDS: Final = 24 * 3600.0
_MIN_INTERVAL_SECONDS: Final = 60.0

_log = log.get("edge")


class Validity(NamedTuple):
    """The period in which a certificate is valid. The one that expires first sorts first."""

    not_after: datetime
    not_before: datetime
    #: The subject, if this is an intermediate CA that the other side may not need.
    optional_issuer: str = ""
    #: A message for each certificate of the file that OpenSSL skips.
    skipped: tuple[str, ...] = ()

    @property
    def lifetime_seconds(self) -> float:
        return (self.not_after - self.not_before).total_seconds()

    @property
    def notice_seconds(self) -> float:
        """How long before the expiry the log begins to warn."""
        return notice_seconds(self.lifetime_seconds, EXPIRY_NOTICE.total_seconds())


class CertificateMonitor:
    """A monitor that warns of certificates that expire soon or that OpenSSL rejects.

    Files can be replaced while the server runs, and a replacement that cannot be loaded does not take effect. Expiry
    therefore refers to the contents in use, and to the file on disk only if nothing has loaded it.
    """

    def __init__(
        self,
        chain_files: Iterable[str],
        ca_files: Iterable[str],
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
        of_clients: Callable[[], Iterable[ClientCertificate]] = tuple,
    ) -> None:
        """Monitor the server's own certificate chains and its CA bundles. Empty file names are ignored.

        The metrics also have the certificates that `of_clients` returns.
        """
        self._of_clients = of_clients
        self._ca_files = [file for file in dict.fromkeys(ca_files) if file]
        self._chain_files = [file for file in chain_files if file]
        self._files = list(dict.fromkeys((*self._chain_files, *self._ca_files)))
        self._now = now
        self._users: list[ServerTls | ClientTls] = []
        #: These do no harm here, so each is logged once.
        self._logged_irregularities: set[str] = set()

    def follow(self, *users: ServerTls | ClientTls | None) -> None:
        """Take the contents in use from these TLS configurations. None is ignored."""
        self._users += [user for user in users if user is not None]

    def validities(self) -> dict[str, Validity]:
        """Return the validity of the certificate with which each readable file expires."""
        loaded = [user.loaded_files(trio.current_time()) for user in self._users]
        versions, skipped = {}, {}
        for file in self._files:
            in_use = {files[file] for files in loaded if file in files} or {_contents(file)}
            versions[file] = [found for pem in in_use if (found := certificates.read_certificates(pem))]
            skipped[file] = tuple(message for pem in in_use for message in describe_skipped(file, pem))
        trusted = [ca for file in self._ca_files for bundle in versions[file] for ca in bundle]
        own = [one for file in self._chain_files for chain in versions[file] for one in chain]
        times = {}
        for file, contents in versions.items():
            if file in self._ca_files:
                limiting = [_validity(bundles.limiting_ca(bundle, own)) for bundle in contents]
            else:
                limiting = [one for chain in contents for one in _chain_validities(chain, trusted)]
            if limiting:
                times[file] = min(limiting)._replace(skipped=skipped[file])
        return times

    def metric(self) -> dict[tuple[str, ...], float]:
        """Return the expiry time of each file and of each client's certificate, in Unix seconds."""
        times = {file: one.not_after.timestamp() for file, one in self.validities().items()}
        times |= {one.label: one.expires_at for one in self._of_clients()}
        return {(label,): value for label, value in times.items()}

    def lifetime_metric(self) -> dict[tuple[str, ...], float]:
        """Return the lifetime in seconds of each certificate in `metric`."""
        lifetimes = {file: one.lifetime_seconds for file, one in self.validities().items()}
        lifetimes |= {one.label: one.lifetime_seconds for one in self._of_clients()}
        return {(label,): value for label, value in lifetimes.items()}

    def bindings(self) -> dict[str, Callable[[], dict[tuple[str, ...], float]]]:
        """Return the function that reads each metric, by the metric's name."""
        return {
            "dualmode_certificate_expiry_timestamp_seconds": self.metric,
            "dualmode_certificate_lifetime_seconds": self.lifetime_metric,
        }

    async def run(self) -> None:
        """Check the files now and then daily, or twice within the shortest notice, until cancelled."""
        while self._files:
            await import_in_thread("dualmode.edge.tls.compatibility")
            self._report_expiry()
            await self._report_problems()
            intervals = [CHECK_INTERVAL_SECONDS, *(one.notice_seconds / 2 for one in self.validities().values())]
            await trio.sleep(max(_MIN_INTERVAL_SECONDS, min(intervals)))

    def notices(self) -> Iterator[tuple[str, datetime]]:
        """Yield a message and the expiry time for each file that has expired or soon will."""
        now = self._now()
        for file, validity in self.validities().items():
            seconds = (validity.not_after - now).total_seconds()
            if seconds <= 0 and validity.optional_issuer:
                yield describe_expired_issuer(validity.optional_issuer, file), validity.not_after
            elif seconds < validity.notice_seconds:
                remedy = self_signed_remedy(file) or "replace the file (no restart is needed)"
                yield f"the certificate in {file} {describe_expiry(seconds)}; {remedy}", validity.not_after

    def _report_expiry(self) -> None:
        for text, expiry in self.notices():
            (_log.error if expiry <= self._now() else _log.warning)(text, not_after=expiry.isoformat())

    async def _report_problems(self) -> None:
        trusted = [ca for file in self._ca_files for ca in _read(file)]
        for file in self._files:
            self._report_irregularities(file)
            found = _read(file)
            # Bundles are checked separately: the client CA and the peer CA may have the same subject.
            others = found if file in self._ca_files else [*found, *trusted]
            for certificate in found:
                for problem in compatibility.find_problems(certificate, others):
                    _log.warning(f"the certificate in {file}: {problem}", subject=certificate.subject.rfc4514_string())
                await trio.lowlevel.checkpoint()  # a system bundle has over a hundred CAs

    def _report_irregularities(self, file: str) -> None:
        for message in certificates.irregularities(file, _contents(file)):
            if message not in self._logged_irregularities:
                self._logged_irregularities.add(message)
                _log.warning(message)


def _validity(certificate: x509.Certificate) -> Validity:
    return Validity(certificate.not_valid_after_utc, certificate.not_valid_before_utc)


def _chain_validities(chain: list[x509.Certificate], trusted: list[x509.Certificate]) -> list[Validity]:
    if needed := bundles.needed_chain(chain, trusted):
        return list(map(_validity, needed))
    issuers = [_validity(one)._replace(optional_issuer=one.subject.rfc4514_string()) for one in chain[1:]]
    return [_validity(chain[0]), *issuers]


def _read(file: str) -> list[x509.Certificate]:
    return certificates.read_certificates(_contents(file))


def _contents(file: str) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError:
        return b""
