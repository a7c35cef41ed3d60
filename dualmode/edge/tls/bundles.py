"""Find the certificate with which a CA file or a chain expires. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime

from cryptography import x509

from dualmode.edge.tls.compatibility import is_signed_by


def limiting_ca(bundle: Sequence[x509.Certificate], in_use: Iterable[x509.Certificate]) -> x509.Certificate:
    """Return the first CA of `bundle` whose expiry is known to make handshakes fail. `bundle` must not be empty.

    A chain from an issuing CA to its root ends with the first of them to expire. A bundle's chains are alternatives,
    as during a rotation, so only the last one counts, and those that the certificates `in_use` depend on.
    """
    issuers = {ca: [] if ca.subject == ca.issuer else _issuers(ca, bundle) for ca in bundle}

    def last_end(cas: Iterable[x509.Certificate], below: frozenset[x509.Certificate]) -> x509.Certificate:
        """Return the CA with which the last of the chains from `cas` ends. `below` breaks cycles of signatures."""
        ends = []
        for ca in cas:
            above = [issuer for issuer in issuers[ca] if issuer not in below]
            ends.append(min(ca, last_end(above, below | {ca}), key=_expiry) if above else ca)
        return max(ends, key=_expiry)

    parents = {issuer for found in issuers.values() for issuer in found}
    issuing = [ca for ca in bundle if ca not in parents] or bundle
    needed = [issuing, *(_issuers(one, bundle) for one in in_use)]
    return min((last_end(cas, frozenset()) for cas in needed if cas), key=_expiry)


def needed_chain(chain: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return the shortest part of `chain` that leads from its first certificate to a trusted CA, or none if none does.

    A verifier ignores the rest, such as a copy of its CA that an earlier CA has cross-signed.
    """
    needed = list(chain[:1])
    while needed and needed[-1] not in trusted and not _issuers(needed[-1], trusted):
        above = [issuer for issuer in _issuers(needed[-1], chain) if issuer not in needed]
        needed = [*needed, max(above, key=_expiry)] if above else []
    return needed


def _issuers(certificate: x509.Certificate, bundle: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    name = certificate.issuer
    return [ca for ca in bundle if ca.subject == name and is_signed_by(certificate, ca)]


def _expiry(certificate: x509.Certificate) -> datetime:
    return certificate.not_valid_after_utc
