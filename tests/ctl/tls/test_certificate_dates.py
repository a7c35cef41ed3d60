"""`ctl diagnose` names the certificate or the clock that makes TLS fail."""

import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest

import dualmode
from dualmode.ctl.program import main
from dualmode.ctl.tls import certificate_dates
from tests.edge import certificates

pytestmark = pytest.mark.slow

PAST, FUTURE = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)


@pytest.mark.parametrize(
    ("whose", "begins", "own_clock", "problem", "evidence"),
    [
        ("server", PAST, None, "certificate-expired", "{url} expired at 2020-01-02 00:00:00 UTC"),
        ("client", PAST, None, "certificate-expired", "client_cert.pem expired at 2020-01-02"),
        ("server", FUTURE, None, "endpoint-down", "{url} is valid only from 2100-01-01"),
        ("client", PAST, PAST, "endpoint-down", "That member's clock is ahead"),
        ("client", FUTURE, FUTURE, "endpoint-down", "its clock is behind"),
        ("stranger", None, None, "endpoint-down", "certificate verify failed"),
    ],
)
def test_the_cause_is_named(tmp_path, capsys, monkeypatch, whose, begins, own_clock, problem, evidence):
    certs = certificates.make(tmp_path)
    ca = certificates.make(tmp_path / "other").ca if whose == "stranger" else certs.ca
    if begins:
        leaf = certs.authority.issue_cert(*certificates.HOSTS, not_before=begins, not_after=begins + DAY)
        files = (certs.cert, certs.key) if whose == "server" else (certs.client_cert, certs.client_key)
        certificates.write_pair(leaf, *files)
    if whose == "client":  # The server's reset overtakes its alert.
        monkeypatch.setattr(httpx.AsyncClient, "get", AsyncMock(side_effect=httpx.ReadError("")))
    if own_clock:
        monkeypatch.setattr(certificate_dates, "datetime", SimpleNamespace(now=lambda zone: own_clock))
    options = {"cert_file": certs.cert, "key_file": certs.key, "trusted_ca_file": certs.ca, "client_cert_auth": True}
    with dualmode.Member(**options) as member:
        tls = [f"--cacert={ca}", f"--cert={certs.client_cert}", f"--key={certs.client_key}"]
        assert main(["diagnose", "-wjson", f"--endpoints={member.url}", *tls], lambda: None, "ctl") == 2
        [found] = json.loads(capsys.readouterr().out)["findings"]
        assert evidence.format(url=member.url) in found["evidence"]
    assert found["problem"] == problem
