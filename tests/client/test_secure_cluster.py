"""The client as a restricted user of three members with mutual TLS, directly and through a proxy."""

from __future__ import annotations

from collections.abc import Iterator

import httpx
import pytest

import dualmode
from tests.client.programs import OpenClient, on_every_driver
from tests.harness.cluster import Cluster
from tests.harness.secure_cluster import secure_cluster

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("client-secure-cluster")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with secure_cluster(tmp_path_factory.mktemp("secure")) as cluster:
        cluster.add_user("app", b"app/")
        yield cluster


@on_every_driver
@pytest.mark.parametrize("node", ["follower", "proxy"])
def test_the_recipes_work_within_the_permissions_of_a_namespace(run, cluster: Cluster, node: str) -> None:
    """The user may access only `app/`. Locks, leases, mirrors and retried transactions need no key outside it."""
    tls = cluster.tls
    options = {"ca_file": tls.authority, "cert_file": tls.nameless, "key_file": tls.nameless_key, "timeout": 60}
    options |= {"user": "app", "password": "app-password"}
    url = cluster.server(node).url

    async def copy(stm: dualmode.AsyncSTM) -> None:
        stm.put("keys/b", (await stm.get("keys/a")).value)

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, namespace="app/", **options) as client, client.mirror("keys/") as mirror:
            async with client.lock("lock", ttl=600) as lock:
                assert await client.transact(lock.condition, then=[dualmode.Put("keys/a", lock.key)])
                await client.run_transaction(copy)
                assert await mirror.wait_for((await client.get("keys/b")).mod_revision, 60)
                assert mirror["keys/b"].value == lock.key
                assert await lock.lease.refresh() > 0
                await client.delete(lock.key)
                assert await lock.wait_lost(60)
            async with open_client(url, **options) as outside:
                with pytest.raises(dualmode.EtcdError, match="permission denied"):
                    await outside.watch("other", from_revision=1).next(60)

    run(program)


@pytest.mark.parametrize(
    ("node", "path", "is_served"),
    [
        ("follower", "cluster/member/list", True),
        ("follower", "maintenance/status", False),
        ("follower", "cluster/member/remove", False),
        ("proxy", "cluster/member/list", False),
    ],
)
def test_a_certificate_without_a_user_lets_a_direct_json_client_list_the_members(
    cluster: Cluster, node: str, path: str, is_served: bool
) -> None:
    """Patroni 3.0.2 does that before it logs in, and etcd allows it."""
    with httpx.Client(verify=cluster.tls.without_user().client_context(), trust_env=False, timeout=60) as http:
        response = http.post(f"{cluster.server(node).url}/v3/{path}", json={}).json()
    assert ("members" in response, response.get("message")) == (
        (True, None) if is_served else (False, "etcdserver: user name is empty")
    )


@pytest.mark.parametrize(
    ("node", "common_name", "path", "is_served"),
    [
        ("follower", "", "cluster/member/list", True),
        ("follower", "root", "cluster/member/list", True),
        ("follower", "no-such-user", "cluster/member/list", False),
        ("follower", "root", "maintenance/status", False),
        ("proxy", "", "cluster/member/list", False),
    ],
)
def test_a_lost_token_does_not_keep_a_json_client_from_the_list_that_its_certificate_allows(
    cluster: Cluster, node: str, common_name: str, path: str, is_served: bool
) -> None:
    """After an outage, Patroni 3.0.2 makes no other call until it has the list, so it would never log in again."""
    tls = cluster.tls.for_user(common_name) if common_name else cluster.tls.without_user()
    with httpx.Client(verify=tls.client_context(), trust_env=False, timeout=60) as http:
        url = f"{cluster.server(node).url}/v3/{path}"
        response = http.post(url, json={}, headers={"authorization": "SKLtLAzPDASmdxKO.2"}).json()
    assert ("members" in response, response.get("message")) == (
        (True, None) if is_served else (False, "etcdserver: invalid auth token")
    )
