"""`certs create` with several CAs in ca.pem leaves working certificates in working order."""

import datetime

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from dualmode.commands.certs.command import main
from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from tests.edge.tls.sessions import exchange
from tests.edge.tls.shapes import IS_CA, issue

LONG, EXPIRED = datetime.timedelta(2000), datetime.timedelta(-1)


def create(directory, *bundle):
    """Run the command with these CAs, of which the first signs."""
    (directory / "ca.pem").write_bytes(b"".join(one.pem for one in bundle))
    (directory / "ca-key.pem").write_bytes(bundle[0].key_pem)
    assert main(["create", "--dir", str(directory)]) == 0


def append_by_hand(directory, *chain):
    file = directory / "server.pem"
    leaf = x509.load_pem_x509_certificates(file.read_bytes())[0]
    file.write_bytes(leaf.public_bytes(Encoding.PEM) + b"".join(one.pem for one in chain))


def connects(directory, *trusted):
    (file := directory / "trusted").write_bytes(b"".join(one.pem for one in trusted))
    client = ClientTls(ClientTlsOptions(str(file))).session(0.0, "localhost")
    client.start()
    server = ServerTls(TlsOptions(f"{directory}/server.pem", f"{directory}/server-key.pem"), print)
    exchange(client, server.session(0))
    return client.is_established


def test_a_certificate_is_followed_by_the_latest_copy_of_each_intermediate(tmp_path):
    root = issue("root", None, IS_CA, valid=LONG)
    upper = issue("upper", root, IS_CA)
    ca, renewed = issue("ca", upper, IS_CA, valid=LONG), issue("upper", root, IS_CA, key=upper.key, valid=LONG)
    create(tmp_path, ca, upper, renewed, root)
    chain = x509.load_pem_x509_certificates((tmp_path / "server.pem").read_bytes())
    assert chain[1:] == [ca.certificate, renewed.certificate]
    assert connects(tmp_path, root)


def test_a_renewed_intermediate_is_not_replaced_by_its_expired_copy(tmp_path):
    root = issue("root", None, IS_CA, valid=LONG)
    upper = issue("upper", root, IS_CA, valid=EXPIRED)
    ca = issue("ca", upper, IS_CA, valid=LONG)
    create(tmp_path, ca, upper, root)
    append_by_hand(tmp_path, ca, issue("upper", root, IS_CA, key=upper.key, valid=LONG))
    assert connects(tmp_path, root)
    create(tmp_path, ca, upper, root)
    assert connects(tmp_path, root)


def test_a_missing_intermediate_does_not_move_a_certificate_to_the_next_ca(tmp_path):
    root = issue("root", None, IS_CA, valid=LONG)
    create(tmp_path, old := issue("old", root, IS_CA, valid=LONG), root)
    append_by_hand(tmp_path)
    assert connects(tmp_path, old, root)
    create(tmp_path, issue("new", None, IS_CA, valid=LONG), old, root)
    assert connects(tmp_path, old, root)


def test_an_expired_cross_signature_is_not_appended(tmp_path):
    root = issue("root", None, IS_CA, valid=LONG)
    crossed = issue("root", issue("former", None, IS_CA), IS_CA, key=root.key, valid=EXPIRED)
    create(tmp_path, issue("ca", root, IS_CA, valid=LONG), crossed)
    assert crossed.pem not in (tmp_path / "server.pem").read_bytes()
