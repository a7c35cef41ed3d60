"""`reset_servers` hides what earlier tests did to a shared server, so that the order of tests does not matter."""

from __future__ import annotations

import pytest

from tests.harness.grpc_client import connect, reset_servers
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("changed", [0, 1], ids=["etcd", "tested"])
def test_servers_are_alike_after_only_one_was_changed(server_pool: ServerPool, changed: int) -> None:
    with connect(server_pool.etcd()) as etcd, connect(server_pool.tested()) as tested:
        reset_servers(etcd, tested)
        client = (etcd, tested)[changed]
        client.Put(key=b"key", lease=client.LeaseGrant(TTL=100).ID)
        client.RoleAdd(name="role")
        client.UserAdd(name="user", password="password")

        revision = reset_servers(etcd, tested)

        assert etcd.AuthStatus().authRevision == tested.AuthStatus().authRevision
        for client in (etcd, tested):
            everything = client.Range(key=b"\0", range_end=b"\0")
            assert (everything.header.revision, everything.count) == (revision, 0)
            assert [*client.LeaseLeases().leases, *client.UserList().users, *client.RoleList().roles] == []
