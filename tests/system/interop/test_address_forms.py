"""Peers, the proxy, ctl and the Python client accept the same addresses and host names as etcd."""

import json

import pytest

from tests.harness.namespaces import run_in_namespaces
from tests.system.interop.address_forms import HOSTS, LISTEN_HOSTS

pytestmark = [pytest.mark.interop, pytest.mark.slow]


@pytest.mark.full
def test_dualmode_dials_and_listens_on_the_same_host_forms_as_etcd(tmp_path):
    """A script in its own network namespace reports which host spellings each program could dial or listen on."""
    observed = json.loads(
        run_in_namespaces("tests.system.interop.address_forms", directory=tmp_path, timeout_seconds=300)
    )
    assert len(observed["dialling"]) == 9  # peer, proxy and ctl of both programs, and 3 Python clients
    assert observed["dialling"] == dict.fromkeys(observed["dialling"], HOSTS)
    assert observed["listening"] == {"dualmode": LISTEN_HOSTS, "etcd": LISTEN_HOSTS}


@pytest.mark.full
@pytest.mark.parametrize(
    ("hosts", "mode"), [("2001:db8::{}", "unattended"), ("fe80::{}%25lo", "manual"), ("fe80::{}%25lo", "unattended")]
)
def test_a_cluster_of_three_forms_on_ipv6_alone(hosts, mode, tmp_path):
    listed = run_in_namespaces(
        "tests.system.interop.ipv6_cluster", hosts, mode, directory=tmp_path, timeout_seconds=300
    )
    assert listed.count(", started, ") == 3
