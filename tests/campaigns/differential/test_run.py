"""Short differential runs with a few seeds. `python -m tests.campaigns.differential` does long runs."""

from __future__ import annotations

import pytest

from tests.campaigns.differential.assertions import assert_no_difference
from tests.campaigns.differential.json_transport import JsonTransport
from tests.harness.servers import Server
from tests.tiers import full_except

pytestmark = pytest.mark.interop


@pytest.mark.full
def test_two_etcd_servers_respond_alike_to_random_requests(etcd: Server, other_etcd: Server) -> None:
    """This is a control: the comparison must report no difference between identical servers."""
    assert_no_difference(etcd, other_etcd, seed=1)


@pytest.mark.full
def test_etcd_3_4_and_3_5_respond_alike_to_random_requests(etcd: Server, debian_etcd: Server) -> None:
    assert_no_difference(debian_etcd, etcd, seed=2)


# Odd seeds compare hashes of the whole store. Even seeds attach leases whose IDs the servers chose.
@pytest.mark.parametrize("seed", full_except([11, 12, 13, 14], 11))
def test_dualmode_and_etcd_respond_alike_to_random_requests(etcd: Server, dualmode: Server, seed: int) -> None:
    assert_no_difference(etcd, dualmode, seed)


@pytest.mark.full
def test_two_etcd_servers_respond_alike_to_random_json_requests(etcd: Server, other_etcd: Server) -> None:
    assert_no_difference(etcd, other_etcd, 3, JsonTransport)


@pytest.mark.full
@pytest.mark.parametrize("seed", [21, 22])
def test_dualmode_and_etcd_respond_alike_to_random_json_requests(etcd: Server, dualmode: Server, seed: int) -> None:
    assert_no_difference(etcd, dualmode, seed, JsonTransport)
