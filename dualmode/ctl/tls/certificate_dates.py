"""Tell whether a certificate's dates or a clock explain why TLS fails at an endpoint.

The member cannot be queried then, and OpenSSL's error names neither the certificate nor its dates. A second handshake
without verification shows the member's certificate, and its verdict on this command's. It carries no request.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

import trio
from cryptography import x509

from dualmode.diagnosis.findings import Finding, RemedyKind, finding
from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.edge.tls.bundles import limiting_ca
from dualmode.edge.tls.certificates import read_certificates
from dualmode.runtime.frozen import frozen
from dualmode.runtime.problems import Problem
from dualmode.urls import Url, parse_address

#: A member that accepts the certificate sends nothing, so the second handshake then lasts this long.
_TIMEOUT_SECONDS: Final = 2.0
_TIME_FORMAT: Final = "%Y-%m-%d %H:%M:%S UTC"
_SYNCHRONISE: Final = "Compare `date -u` on the machines, and synchronise their clocks with NTP."


@frozen
class _Validity:
    """The period in which a certificate is valid."""

    #: The subject of a sentence about the certificate.
    name: str
    begins: datetime
    ends: datetime


async def is_rejected(url: str, options: ClientTlsOptions) -> bool:
    """Return whether the server ends a handshake with an alert. After a request, its reset can overtake that alert."""
    _, alert = await _handshake(parse_address(url), ClientTls(options).context(trio.current_time()))
    return bool(alert)


async def check_dates(url: str, options: ClientTlsOptions) -> Finding | None:
    """Return a finding if dates explain why TLS with `options` has failed at `url`."""
    tls = ClientTls(replace(options, insecure_skip_verify=True))
    served, alert = await _handshake(parse_address(url), tls.context(trio.current_time()))
    files = tls.loaded_files(trio.current_time())
    chain, bundle = (read_certificates(files.get(file, b"")) for file in (options.cert_file, options.trusted_ca_file))
    theirs = read_certificates(served)
    own = _validities(f"This command's certificate {options.cert_file}", chain)
    ca = _validities(f"The CA {options.trusted_ca_file}", [limiting_ca(bundle, [*theirs, *chain])] if bundle else [])
    periods = [*_validities(f"The certificate of {url}", theirs), *ca, *(own if alert else ())]
    now = datetime.now(UTC)
    return _outside_validity(periods, now) or (_rejected_while_valid(url, own[0], alert) if own else None)


def _outside_validity(periods: Sequence[_Validity], now: datetime) -> Finding | None:
    """Return a finding for the certificates that are not valid by this machine's clock."""
    clock = f"If it is not {now:{_TIME_FORMAT}}, correct this machine's clock instead."
    if expired := [f"{one.name} expired at {one.ends:{_TIME_FORMAT}}." for one in periods if one.ends < now]:
        remedy = f"Replace the files with renewed certificates, and restart no member before that. {clock}"
        return finding(Problem.CERTIFICATE_EXPIRED, "", " ".join(expired), remedy, RemedyKind.FIX_TLS)
    if early := [f"{one.name} is valid only from {one.begins:{_TIME_FORMAT}}." for one in periods if now < one.begins]:
        evidence = f"{' '.join(early)} This machine's clock is behind, or that of the issuer was ahead."
        return _clock_finding(evidence, f"{_SYNCHRONISE} If the issuer's was wrong, issue the certificates again.")
    return None


def _rejected_while_valid(url: str, own: _Validity, alert: str) -> Finding | None:
    """Return a finding if an alert suggests that this command's certificate is not valid by the member's clock."""
    if alert.endswith("ALERT_CERTIFICATE_EXPIRED"):
        evidence = (
            f"{own.name} is valid until {own.ends:{_TIME_FORMAT}}, but {url} rejects it as expired. That member's "
            "clock is ahead, or its copy of the CA has expired."
        )
        return _clock_finding(evidence, f"{_SYNCHRONISE} If they agree, renew that member's --trusted-ca-file.")
    if alert.endswith("ALERT_BAD_CERTIFICATE"):
        evidence = (
            f"{own.name} has been valid since {own.begins:{_TIME_FORMAT}}, but {url} rejects it with `bad "
            "certificate`. dualmode does so if its clock is behind that time; etcd also for an unknown CA."
        )
        return _clock_finding(
            evidence, f"{_SYNCHRONISE} If they agree, check that its --trusted-ca-file signed --cert."
        )
    return None


def _clock_finding(evidence: str, remedy: str) -> Finding:
    found = finding(Problem.ENDPOINT_DOWN, "", evidence, f"{remedy} Keep the member's data.", RemedyKind.FIX_TLS)
    return replace(found, summary="TLS fails at an endpoint, and a clock or CA may be wrong")


def _validities(name: str, certificates: Sequence[x509.Certificate]) -> list[_Validity]:
    return [_Validity(name, one.not_valid_before_utc, one.not_valid_after_utc) for one in certificates]


async def _handshake(target: Url, context: ssl.SSLContext) -> tuple[bytes, str]:
    """Return the server's certificate as PEM, and OpenSSL's name for its alert. Either is empty if none arrives."""
    served, alert = b"", ""
    with suppress(OSError), trio.move_on_after(_TIMEOUT_SECONDS):
        if target.is_unix:
            transport = await trio.open_unix_socket(target.path)
        else:
            transport = await trio.open_tcp_stream(target.socket_host, target.port)
        async with transport:
            stream = trio.SSLStream(transport, context, server_hostname="localhost" if target.is_unix else target.host)
            try:
                await stream.do_handshake()
                served = ssl.DER_cert_to_PEM_cert(stream.getpeercert(binary_form=True)).encode()
                await stream.receive_some()  # In TLS 1.3, the server's verdict follows the handshake.
            except trio.BrokenResourceError as error:
                reason = getattr(error.__cause__, "reason", None) or ""
                alert = reason if "ALERT" in reason else ""
    return served, alert
