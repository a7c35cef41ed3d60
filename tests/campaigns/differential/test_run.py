"""Short differential runs with a few seeds. `python -m tests.campaigns.differential` does long runs."""

from __future__ import annotations

import contextlib

import pytest

from tests.campaigns.differential.json_transport import JsonTransport
from tests.campaigns.differential.run import compare_servers
from tests.campaigns.differential.transport import GrpcTransport
from tests.harness.servers import Server
from tests.tiers import full_except

pytestmark = pytest.mark.interop

OPERATIONS = 1500


TransportClass = type[GrpcTransport] | type[JsonTransport]


def assert_no_difference(
    a: Server, b: Server, seed: int, transport: TransportClass = GrpcTransport, operations: int = OPERATIONS
) -> None:
    with contextlib.closing(transport(a.target)) as left, contextlib.closing(transport(b.target)) as right:
        report = compare_servers(left, right, seed, operations)
    if report.difference is not None:
        tail = "\n".join(line[:300] for line in list(report.history_lines())[-10:])
        command = f"python -m tests.campaigns.differential --seed {seed} --operations {operations} A_URL B_URL"
        pytest.fail(f"{report.difference}\n\nthe last operations:\n{tail}\n\nto reproduce: {command}", pytrace=False)
    assert len(report.history) >= operations


@pytest.mark.full
def test_two_etcd_servers_respond_alike_to_random_requests(etcd: Server, other_etcd: Server) -> None:
    """This is a control: the comparison must report no difference between identical servers."""
    assert_no_difference(etcd, other_etcd, seed=1)


@pytest.mark.full
def test_etcd_3_4_and_3_5_respond_alike_to_random_requests(etcd: Server, debian_etcd: Server) -> None:
    assert_no_difference(debian_etcd, etcd, seed=2)


# Odd seeds compare hashes of the whole store. Even seeds attach leases whose IDs the servers chose.
@pytest.mark.parametrize("seed", full_except([11, 12, 13, 14], 11, 12))
def test_dualmode_and_etcd_respond_alike_to_random_requests(etcd: Server, dualmode: Server, seed: int) -> None:
    assert_no_difference(etcd, dualmode, seed)


@pytest.mark.full
def test_two_etcd_servers_respond_alike_to_random_json_requests(etcd: Server, other_etcd: Server) -> None:
    assert_no_difference(etcd, other_etcd, 3, JsonTransport)


@pytest.mark.full
@pytest.mark.parametrize("seed", [21, 22])
def test_dualmode_and_etcd_respond_alike_to_random_json_requests(etcd: Server, dualmode: Server, seed: int) -> None:
    assert_no_difference(etcd, dualmode, seed, JsonTransport)
