"""Which certificate shapes are accepted, and how the rejected ones that etcd accepts are explained."""

from __future__ import annotations

import ssl
import time
from datetime import timedelta
from pathlib import Path

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from dualmode.commands.certs import command as certs_command
from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.compatibility import find_problems
from dualmode.edge.tls.monitor import CertificateMonitor
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError
from tests.edge.certificates import Certificates
from tests.edge.tls.sessions import exchange
from tests.edge.tls.shapes import IS_CA, Shape, issue, shapes

ACCEPTED = [name for name, shape in shapes().items() if shape.is_valid and not shape.difference]
INVALID = [name for name, shape in shapes().items() if not shape.is_valid]
DIFFERENT = [name for name, shape in shapes().items() if shape.difference]


def connect(shape: Shape, certs: Certificates, directory: Path) -> TlsSession:
    """Perform a handshake and return the server's session."""
    server = ServerTls(TlsOptions(certs.cert, certs.key, shape.write(directory)[2]), print).session(0.0)
    client = TlsSession(shape.client_context(directory), server_side=False)
    client.start()
    exchange(client, server)
    return server


@pytest.mark.parametrize("name", ACCEPTED)
def test_a_valid_certificate_shape_is_accepted_without_a_warning(
    name: str, certs: Certificates, tmp_path: Path
) -> None:
    """A shape is a client's certificate chain together with the CAs that the server trusts."""
    shape = shapes()[name]
    assert connect(shape, certs, tmp_path).common_name
    assert find_problems(shape.chain[0].certificate, [one.certificate for one in shape.trusted]) == []


@pytest.mark.parametrize("name", INVALID)
def test_invalid_chains_are_rejected(name: str, certs: Certificates, tmp_path: Path) -> None:
    with pytest.raises(PeerError, match="certificate verify failed"):
        connect(shapes()[name], certs, tmp_path)


@pytest.mark.parametrize("name", DIFFERENT)
async def test_a_certificate_that_etcd_accepts_but_openssl_rejects_is_explained(
    name: str, certs: Certificates, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The explanation appears in the handshake error, in the log at startup, and in the output of `certs show`."""
    shape = shapes()[name]
    with pytest.raises(PeerError, match=shape.difference):
        connect(shape, certs, tmp_path)

    chain, _, bundle = shape.write(tmp_path)
    with capture_logs() as lines, trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(CertificateMonitor([chain], [bundle]).run)
            while not any(shape.difference in line["event"] for line in lines):
                await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    assert certs_command.main(["show", bundle] if name.startswith("CA with") else ["show", "--ca", bundle, chain]) == 0
    assert any(
        line.startswith("problem:") and shape.difference in line for line in capsys.readouterr().out.splitlines()
    )


def test_obsolete_cipher_suites_are_ignored_with_a_warning(certs: Certificates) -> None:
    suites = ("TLS_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
    warnings: list[str] = []
    server = ServerTls(TlsOptions(certs.cert, certs.key, cipher_suites=suites), warnings.append).session(0.0)
    client = ClientTls(ClientTlsOptions(certs.ca, max_version="TLS1.2")).session(0.0, "localhost")
    client.start()
    exchange(client, server)
    assert server.is_established
    assert warnings == [f"ignoring obsolete cipher suites; remove them from --cipher-suites: {suites[0]}"]


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("expiring", ["leaf", "intermediate"])
def test_an_expired_certificate_does_not_resume_a_session(
    certs: Certificates, tmp_path: Path, version: ssl.TLSVersion, expiring: str
) -> None:
    """OpenSSL verifies full handshakes against the real clock, so only resumed ones can be tested by moving time."""
    valid = {"leaf": timedelta(days=1), "intermediate": timedelta(days=1), expiring: timedelta(hours=1)}
    ca = issue("ca", None, IS_CA)
    middle = issue("middle", ca, IS_CA, valid=valid["intermediate"])
    shape, clock = Shape([issue("alice", middle, valid=valid["leaf"]), middle], [ca]), [time.time()]
    tls = ServerTls(TlsOptions(certs.cert, certs.key, shape.write(tmp_path)[2]), print, wall_clock=lambda: clock[0])
    context = shape.client_context(tmp_path)
    context.maximum_version = version

    def handshake(previous: TlsSession | None) -> tuple[TlsSession, TlsSession]:
        client, server = TlsSession(context, server_side=False), tls.session(0.0)
        if previous is not None:
            client._tls.session = previous._tls.session
        client.start()
        exchange(client, server)
        return client, server

    first = handshake(None)
    _, server = handshake(first[0])
    tls.check_client(server, 0.0)
    assert server.is_resumed is (version is ssl.TLSVersion.TLSv1_2)
    if server.is_resumed:
        clock[0] += 2 * 3600
        with pytest.raises(PeerError, match="has expired"):
            tls.check_client(handshake(first[0])[1], 0.0)
