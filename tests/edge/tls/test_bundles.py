"""The date at which a CA file stops working."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dualmode.edge.tls.monitor import CertificateMonitor

NOW = datetime(2030, 1, 1, tzinfo=UTC)
KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("root", "root2", "issuing", "issuing2", "leaf")}


def issued(description):
    """Return the certificate SUBJECT/ISSUER/DAYS. A name that ends with 2 is the same name with another key."""
    subject, issuer, days = description.split("/")
    names = [x509.Name.from_rfc4514_string(f"CN={name.rstrip('2')}") for name in (issuer, subject)]
    builder = x509.CertificateBuilder(*names, KEYS[subject].public_key(), 1, NOW, NOW + timedelta(int(days)))
    return builder.sign(KEYS[issuer], hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


@pytest.mark.parametrize(
    ("bundle", "own", "days"),
    [
        pytest.param("issuing/root/3 root/root/900", "", 3, id="an issuing CA"),
        pytest.param("issuing/root/900 root/root/3", "", 3, id="its root"),
        pytest.param("issuing/root/3", "", 3, id="without the root"),
        pytest.param("root/root/3 root2/root2/900", "", 900, id="alternative roots"),
        pytest.param("root/root/3 root2/root2/900", "leaf/root/90", 3, id="the old root is still used"),
        pytest.param("root/root/3 root2/root2/900", "leaf/root2/90", 900, id="the old root is unused"),
        pytest.param("root/root/3 root2/root2/900", "leaf/issuing/90 issuing/root/90", 3, id="through the own chain"),
        pytest.param("root/root/3 root/root/900", "leaf/root/90", 900, id="a root renewed with its key"),
        pytest.param("issuing/root/3 issuing2/root/500 root/root/900", "leaf/issuing/90", 3, id="the old issuer"),
        pytest.param("issuing/root/3 issuing2/root/500 root/root/900", "leaf/issuing2/90", 500, id="the new issuer"),
        pytest.param("issuing/root/3 root/issuing/900", "", 3, id="CAs that sign each other"),
    ],
)
def test_a_ca_file_expires_with_the_chain_that_is_needed(tmp_path, bundle, own, days):
    ca_file, cert_file = tmp_path / "ca.pem", tmp_path / "cert.pem"
    ca_file.write_bytes(b"".join(map(issued, bundle.split())))
    cert_file.write_bytes(b"".join(map(issued, own.split())))
    validity = CertificateMonitor([str(cert_file)], [str(ca_file)]).validities()[str(ca_file)]
    assert validity.not_after == NOW + timedelta(days)


@pytest.mark.parametrize(
    ("bundle", "days", "optional_issuer"),
    [("issuing/issuing/900", 90, ""), ("root/root/900", 3, ""), ("", 3, "CN=issuing")],
    ids=["a surplus cross-signed copy", "a needed intermediate", "the trusted CAs are unknown"],
)
def test_a_chain_expires_with_the_part_that_is_needed(tmp_path, bundle, days, optional_issuer):
    chain, ca = tmp_path / "chain.pem", tmp_path / "ca.pem"
    chain.write_bytes(issued("leaf/issuing/90") + issued("issuing/root/3"))
    ca.write_bytes(b"".join(map(issued, bundle.split())))
    found = CertificateMonitor([str(chain)], [str(ca)]).validities()[str(chain)]
    assert (found.not_after, found.optional_issuer) == (NOW + timedelta(days), optional_issuer)
