"""The certificate of --auto-tls."""

import datetime
import stat
from pathlib import Path

import pytest
from cryptography import x509

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.self_signed import self_signed_pair
from dualmode.errors import StartError
from tests.edge.tls.sessions import exchange

NOW = datetime.datetime.now(datetime.UTC)


def test_the_certificate_is_generated_once_and_reused(tmp_path: Path) -> None:
    directory = tmp_path / "fixtures" / "client"
    pair = self_signed_pair(directory, ["127.0.0.1"], NOW)
    contents = [Path(file).read_bytes() for file in pair]
    assert self_signed_pair(directory, ["10.0.0.1"], NOW) == pair
    assert [Path(file).read_bytes() for file in pair] == contents
    assert stat.S_IMODE(Path(pair[1]).stat().st_mode) == 0o600
    Path(pair[0]).unlink()  # an incomplete pair is regenerated
    self_signed_pair(directory, ["127.0.0.1"], NOW)
    assert Path(pair[0]).read_bytes() != contents[0]


def test_an_expired_certificate_is_replaced(tmp_path: Path) -> None:
    file = Path(self_signed_pair(tmp_path, ["m1"], NOW)[0])
    first = file.read_bytes()
    for days, is_kept in ((-400, True), (364, True), (366, False)):
        pair = self_signed_pair(tmp_path, ["m1"], NOW + datetime.timedelta(days))
        assert (file.read_bytes() == first) == is_kept
    ServerTls(TlsOptions(*pair), print)


def test_the_certificate_is_valid_for_the_listen_hosts(tmp_path: Path) -> None:
    cert, key = self_signed_pair(tmp_path, ["127.0.0.1", "localhost", "127.0.0.1"], NOW, validity_years=3)
    for host in ("127.0.0.1", "localhost"):
        client = ClientTls(ClientTlsOptions(cert)).session(0.0, host)
        server = ServerTls(TlsOptions(cert, key), print).session(0.0)
        client.start()
        exchange(client, server)
        assert client.is_established
    lifetime = x509.load_pem_x509_certificate(Path(cert).read_bytes()).not_valid_after_utc - NOW
    assert lifetime.days in (3 * 365 - 1, 3 * 365)


def test_generation_errors_are_reported(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="at least one year"):
        self_signed_pair(tmp_path, ["localhost"], NOW, validity_years=0)
    (tmp_path / "file").write_text("")
    with pytest.raises(StartError, match="cannot save the self-signed certificate"):
        self_signed_pair(tmp_path / "file" / "client", ["localhost"], NOW)
