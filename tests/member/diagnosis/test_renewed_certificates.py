"""The diagnosis of a peer certificate that fails only for new connections."""

import pytest

import dualmode
from dualmode.embed.member import wait_until
from dualmode.main import main
from tests.harness.servers import make_certificates


@pytest.mark.slow
@pytest.mark.full
def test_a_certificate_error_beside_open_streams_gets_the_remedy_for_certificates(tmp_path, capsys):
    tls, other = make_certificates(tmp_path / "trusted"), make_certificates(tmp_path / "other")
    files = {"peer_cert_file": tls.peer_certificate, "peer_key_file": tls.peer_key}
    printed = []

    def has_seen_error():
        main(["ctl", "--endpoints", cluster.members[0].url, "diagnose"], {})
        printed.append(" ".join(capsys.readouterr().out.split()))
        return "certificate verify failed" in printed[-1]

    with dualmode.Cluster(peer_trusted_ca_file=tls.authority, **files) as cluster:
        tls.peer_certificate.write_bytes(other.peer_certificate.read_bytes())
        tls.peer_key.write_bytes(other.peer_key.read_bytes())
        wait_until(has_seen_error, 120, "a new connection fails")
    assert "certs show" in printed[-1]
    assert "firewall" not in printed[-1]
