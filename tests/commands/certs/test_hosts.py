"""The hosts that a certificate may name."""

import pytest

from dualmode.commands.certs.hosts import parse_host


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("M1.Example.org.", "m1.example.org"),
        ("https://m1:2379/", "m1"),
        ("10.0.0.1:2379", "10.0.0.1"),
        ("[FD00:0::1]:2379", "fd00::1"),
        ("fe80::1%eth0", "fe80::1"),
        ("*.etcd-peers", "*.etcd-peers"),
        ("compose_m1_1", "compose_m1_1"),
    ],
)
def test_a_host_is_reduced_to_what_a_client_compares(text, host):
    assert parse_host(text) == host


@pytest.mark.parametrize(
    "text", ["m1 m2", "m1;m2", "10.0.0.256", "10.0.0.0/24", "m*.org", "*", "a..b", "m1=m1", "me@m1"]
)
def test_a_host_that_no_connection_could_match_is_refused(text):
    with pytest.raises(ValueError, match="no host name or address"):
        parse_host(text)
