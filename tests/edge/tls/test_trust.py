"""Both ends check an open connection against the TLS files as they are now, except for expiry."""

from __future__ import annotations

import ssl
from datetime import timedelta

import pytest

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.errors import PeerError
from dualmode.runtime import reloading
from tests.edge.tls.server_files import crl, handshake
from tests.edge.tls.shapes import IS_CA, issue

ROOT, OTHER = issue("root", None, IS_CA), issue("other", None, IS_CA)
ISSUING = issue("issuing", ROOT, IS_CA)
LEAF = issue("localhost", ISSUING)


class Ends:
    """A server and a client that present the same certificate, and read the same CA file and revocation list."""

    def __init__(self, directory, trusted=(ROOT, OTHER), revoked=b"", version=""):
        own, self.ca, self.crl = (directory / name for name in ("own", "ca", "crl"))
        own.write_bytes(LEAF.key_pem + LEAF.pem + ISSUING.pem)
        self.change(trusted, revoked)
        files = {
            "cert_file": str(own),
            "key_file": str(own),
            "trusted_ca_file": str(self.ca),
            "crl_file": str(self.crl),
        }
        self.server_tls = ServerTls(TlsOptions(**files, max_version=version), print)
        self.client_tls = ClientTls(ClientTlsOptions(**files))
        self.own = own

    def change(self, trusted, revoked=b""):
        self.ca.write_bytes(b"".join(one.pem for one in trusted))
        self.crl.write_bytes(revoked or crl(ROOT))
        reloading.reload_all()

    def connect(self):
        self.client, self.server = self.client_tls.session(0.0, "localhost"), self.server_tls.session(0.0)
        handshake(self.client, self.server)
        self.server_tls.check_client(self.server, 0.0)

    def reasons(self):
        try:
            self.server_tls.check_open_session(self.server, 0.0, checks_expiry=False)
        except PeerError as error:
            return str(error), self.client.distrust()
        return "", self.client.distrust()


@pytest.mark.parametrize(
    ("trusted", "revoked", "reason"),
    [
        pytest.param((ROOT, OTHER, issue("new", None, IS_CA)), b"", "", id="a CA is added"),
        pytest.param((ROOT,), b"", "", id="another CA is removed"),
        pytest.param((issue("root", None, IS_CA, key=ROOT.key),), b"", "", id="the CA is renewed"),
        pytest.param((issue("root", None, IS_CA, key=ROOT.key, valid=timedelta(-1)),), b"", "", id="it has expired"),
        pytest.param((ISSUING,), b"", "", id="only the intermediate remains"),
        pytest.param((), b"", "", id="the file is being written"),
        pytest.param((ROOT,), crl(ISSUING, 7), "", id="another certificate is revoked"),
        pytest.param((OTHER,), b"", "no longer in the CA file", id="the CA is removed"),
        pytest.param((issue("root", None, IS_CA),), b"", "no longer in the CA file", id="the CA has a new key"),
        pytest.param((ROOT,), crl(ISSUING, LEAF.certificate.serial_number), "certificate is revoked", id="revoked"),
        pytest.param((ROOT,), crl(ROOT, ISSUING.certificate.serial_number), "chain is revoked", id="its CA is revoked"),
    ],
)
def test_an_open_connection_ends_exactly_if_its_trust_was_taken_away(tmp_path, trusted, revoked, reason):
    ends = Ends(tmp_path)
    ends.connect()
    ends.change(trusted, revoked)
    assert [reason in text if reason else not text for text in ends.reasons()] == [True, True]


def test_a_certificate_that_is_itself_trusted_stays_so(tmp_path):
    ends = Ends(tmp_path, (LEAF, OTHER))
    ends.connect()
    ends.change((LEAF,))
    assert ends.reasons() == ("", "")


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
def test_a_client_refuses_a_revoked_server_even_while_its_own_certificate_is_damaged(tmp_path, version):
    ends = Ends(tmp_path, version=version)
    ends.connect()
    ends.own.write_bytes(b"damaged")
    ends.change((ROOT,), crl(ISSUING, LEAF.certificate.serial_number))
    with pytest.raises(PeerError, match="the server's certificate is revoked"):
        ends.connect()


@pytest.mark.parametrize("use", [lambda connection: connection.write(b"x"), lambda connection: connection.read()])
def test_a_librarys_connection_fails_at_its_next_use(tmp_path, use):
    ends, incoming, outgoing = Ends(tmp_path), ssl.MemoryBIO(), ssl.MemoryBIO()
    connection = ends.client_tls.context(0.0).wrap_bio(incoming, outgoing, server_hostname="localhost")
    server = ends.server_tls.session(0.0)
    with pytest.raises(ssl.SSLWantReadError):
        connection.do_handshake()
    server.receive(outgoing.read())
    incoming.write(server.take_output())
    connection.do_handshake()
    connection.write(b"x")
    ends.change((OTHER,))
    with pytest.raises(ssl.SSLCertVerificationError, match="no longer in the CA file"):
        use(connection)
