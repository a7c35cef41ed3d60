"""Registrations and leader loops raise a TLS failure that looks like a wrong configuration, and retry any other."""

import shutil

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.harness.processes import free_port
from tests.harness.servers import make_certificates

pytestmark = pytest.mark.slow


def _client(certificates, *urls):
    return dualmode.Client(*urls, ca_file=str(certificates.authority), timeout=0.5)


def test_tls_is_retried_unless_it_has_failed_at_every_endpoint_from_the_start(certificates, tmp_path):
    other, files = make_certificates(tmp_path / "other"), {"cert_file": tmp_path / "cert", "key_file": tmp_path / "key"}

    def install(pair):
        shutil.copy(pair.server_certificate, files["cert_file"])
        shutil.copy(pair.server_key, files["key_file"])

    def restart_with(pair):
        member.kill()
        install(pair)
        member.start()

    install(certificates)
    with dualmode.Member(**files) as member:
        with _client(other, member.url) as client:
            with pytest.raises(dualmode.EtcdError, match="certificate verify failed") as raised:
                client.register("web", "up", timeout=20).__enter__()
            assert "ca_file=" in raised.value.__notes__[0]
            with pytest.raises(dualmode.EtcdError, match="certificate verify failed"):
                client.lead("election", "a", print).__enter__().wait(20)

            # A server that is down may return with a valid certificate.
            member.kill()
            with pytest.raises(TimeoutError):
                client.register("web", "up", timeout=1.5).__enter__()
            member.start()

        # The endpoint that is down may have a valid certificate.
        with _client(other, member.url, f"https://127.0.0.1:{free_port()}") as client, pytest.raises(TimeoutError):
            client.register("web", "up", timeout=1.5).__enter__()

        with _client(certificates, member.url) as client, client.register("web", "up", timeout=60) as registration:
            restart_with(other)
            assert not registration.update("renewed", timeout=1.5)
            restart_with(certificates)
            wait_until(lambda: client.get("web").text == "renewed", 60, "it is registered")
