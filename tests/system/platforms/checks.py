"""What every deployment of the manual must do. The checks use Debian's etcdctl, and the manual's directory `tls`."""

import os
import secrets

import pytest

long_scenario = pytest.mark.skipif(os.environ.get("TEST_PLATFORMS") != "long", reason="run `make test-platforms-long`")


def etcdctl(*addresses, user="root"):
    """Return the command that connects to `addresses` with the certificate of `user`."""
    endpoints = ",".join(f"https://{address}" for address in addresses)
    tls = f"--cacert=tls/ca.pem --cert=tls/client-{user}.pem --key=tls/client-{user}-key.pem"
    return f"/usr/bin/etcdctl --endpoints={endpoints} {tls} --dial-timeout=10s --command-timeout=20s"


def check_service(shell, addresses):
    """Check that each member has the manual's key, and that a watch on one receives a put on another."""
    for address in addresses:
        assert shell.wait_for(f"{etcdctl(address)} get hello") == "hello\nworld"
    key = secrets.token_hex(4)
    events = shell.run(f"""
        revision=$({etcdctl(addresses[0])} put {key} 1 -w fields | awk '/"Revision"/ {{print $3}}')
        exec 3< <(exec {etcdctl(addresses[-1])} watch {key} --rev $revision)
        show_event() {{ for _ in 1 2 3; do read -r line <&3; echo $line; done; }}
        show_event; {etcdctl(addresses[0])} put {key} 2; show_event; kill $!
    """)
    assert events.split() == ["PUT", key, "1", "OK", "PUT", key, "2"]


def check_security(shell, client_address, peer_address):
    """Check that a client needs a certificate and a role, and that its certificate does not open the peer port."""
    assert "permission denied" in shell.attempt(f"{etcdctl(client_address, user='app')} get hello").stderr
    curl = "curl --silent --fail --insecure --max-time 30"
    for scheme in ("http", "https"):
        assert shell.attempt(f"{curl} {scheme}://{client_address}/version").returncode
    for name, is_admitted in (("any-peer", True), ("client-app", False)):
        result = shell.attempt(f"{curl} --cert tls/{name}.pem --key tls/{name}-key.pem https://{peer_address}/members")
        assert ("peerURLs" in result.stdout) == is_admitted, name


def issue_test_certificates(shell, ca_key="tls/ca-key.pem"):
    """Issue the two certificates of `check_security`, which differ only in their common names."""
    for file, name in (("client-app", "app"), ("any-peer", "peer")):
        shell.run(
            f"openssl req -x509 -CA tls/ca.pem -CAkey {ca_key} -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc "
            f"-subj /CN={name} -addext basicConstraints=CA:FALSE -out tls/{file}.pem -keyout tls/{file}-key.pem"
        )
