"""Expiry times of certificate files, and the warnings before they expire."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from structlog.testing import capture_logs

import dualmode.edge.tls.compatibility  # noqa: F401  # The test clock would jump while a thread imports it.
from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.certificates import read_certificates
from dualmode.edge.tls.monitor import CertificateMonitor
from tests.edge.certificates import write_pair
from tests.edge.tls.shapes import with_three_letter_country

NOW = datetime(2030, 1, 1, tzinfo=UTC)


def certificate(end: datetime, start: datetime = datetime(1960, 1, 1, tzinfo=UTC)) -> bytes:
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "m")])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1 << 100).not_valid_before(start).not_valid_after(end)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def expiry_times(pem: bytes) -> list[datetime]:
    return [one.not_valid_after_utc for one in read_certificates(pem)]


@pytest.mark.parametrize("year", [1999, 2030, 2049, 2050, 9999])
def test_expiry_times_are_read_from_a_pem_file(year: int) -> None:
    end = datetime(year, 12, 31, 23, 59, 58, tzinfo=UTC)
    assert expiry_times(b"a comment\n" + certificate(end) * 2) == [end, end]


def test_invalid_certificates_are_skipped() -> None:
    valid = certificate(NOW)
    truncated = valid[:200] + b"\n-----END CERTIFICATE-----\n"
    invalid = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    assert expiry_times(truncated + invalid + valid) == [NOW]
    assert expiry_times(b"") == []


async def test_expiry_warnings_start_weeks_ahead_and_repeat_daily(tmp_path: Path, autojump_clock: Any) -> None:
    """A chain expires with its earliest certificate, and a bundle of unrelated roots with its latest."""
    chain, bundle, missing = tmp_path / "server.pem", tmp_path / "ca.pem", str(tmp_path / "missing.pem")
    for file in (chain, bundle):
        file.write_bytes(certificate(NOW + timedelta(days=31)) + certificate(NOW + timedelta(days=400)))
    started_at = trio.current_time()
    monitor = CertificateMonitor(
        [str(chain), "", missing], [str(bundle)], lambda: NOW + timedelta(seconds=trio.current_time() - started_at)
    )
    assert monitor.metric() == {
        (str(chain),): (NOW + timedelta(days=31)).timestamp(),
        (str(bundle),): (NOW + timedelta(days=400)).timestamp(),
    }
    with capture_logs() as lines, trio.move_on_after(33.5 * 24 * 3600):
        await monitor.run()
    warnings = [line["event"] for line in lines if "not_after" in line]
    assert warnings[0].startswith(f"the certificate in {chain} expires in 29.0 days; replace the file")
    assert warnings[-1].startswith(f"the certificate in {chain} has expired")
    assert len(warnings) == 32


@pytest.mark.parametrize(
    "load", [lambda *pair: ServerTls(TlsOptions(*pair), print), lambda *pair: ClientTls(ClientTlsOptions("", *pair))]
)
async def test_expiry_refers_to_the_certificate_in_use_until_a_renewal_loads(tmp_path, autojump_clock, load):
    cert, key, ca = str(tmp_path / "cert.pem"), str(tmp_path / "key.pem"), trustme.CA()
    renewed_until = NOW + timedelta(days=365)
    write_pair(ca.issue_cert("m1", not_after=NOW), cert, key)
    monitor = CertificateMonitor([cert], [])
    monitor.follow(load(cert, key), None)

    renewed = ca.issue_cert("m1", not_after=renewed_until)
    write_pair(renewed, cert, str(tmp_path / "misplaced-key.pem"))
    assert monitor.validities()[cert].not_after == NOW
    await trio.Path(cert).unlink()
    await trio.sleep(2)
    assert monitor.validities()[cert].not_after == NOW
    write_pair(renewed, cert, key)
    await trio.sleep(2)
    assert monitor.validities()[cert].not_after == renewed_until


@pytest.mark.filterwarnings("ignore:Attribute's length")  # pytest replaces the filter of `certificates.py`
async def test_a_library_warning_is_logged_once_for_each_file(tmp_path: Path, autojump_clock: Any) -> None:
    files = [tmp_path / "server.pem", tmp_path / "peer.pem"]
    for file in files:
        file.write_bytes(with_three_letter_country())
    with capture_logs() as lines, trio.move_on_after(1.5 * 24 * 3600):
        await CertificateMonitor(map(str, files), []).run()
    assert [line["event"].partition(" is not standard")[0] for line in lines] == [
        f"a certificate in {file}" for file in files
    ]


async def test_a_short_lived_certificate_is_reported_only_in_its_last_fifth(
    tmp_path: Path, autojump_clock: Any
) -> None:
    file, started_at = tmp_path / "server.pem", trio.current_time()
    file.write_bytes(certificate(NOW + timedelta(hours=10), start=NOW))
    monitor = CertificateMonitor([str(file)], [], lambda: NOW + timedelta(seconds=trio.current_time() - started_at))
    with capture_logs() as lines, trio.move_on_after(9.5 * 3600):
        await monitor.run()
    [warning] = [line["event"] for line in lines if "not_after" in line]
    assert "expires in 1.0 hours" in warning
    assert monitor.lifetime_metric() == {(str(file),): 36_000}
