"""Elections and locks over grpcio and JSON, compared with etcd.

Leases have fixed IDs, so that both servers create the same keys.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

import grpc
import httpx
import pytest

from dualmode.api import v3electionpb, v3lockpb
from tests.harness.grpc_client import Client, connect, reset_servers
from tests.harness.json_client import b64, post
from tests.harness.servers import Server
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop

TIMEOUT_SECONDS = 10.0
#: The deadline for calls that must time out; long enough for a busy machine to start serving them.
SHORT_TIMEOUT_SECONDS = 2.0


class Recipes:
    """The lock and election calls of one server. Headers are reduced to their revision relative to the start."""

    def __init__(self, client: Client, start_revision: int) -> None:
        self.client = client
        self._start_revision = start_revision

    def begin(self, method: str, timeout_seconds: float = TIMEOUT_SECONDS, **fields: Any) -> Any:
        """Start a call of the Lock or Election service and return its future."""
        package, service = (
            (v3lockpb, "v3lockpb.Lock") if method in ("Lock", "Unlock") else (v3electionpb, "v3electionpb.Election")
        )
        return self.client.begin(f"{service}/{method}", getattr(package, f"{method}Request")(**fields), timeout_seconds)

    def outcome(self, future: Any) -> Any:
        try:
            return self.normalize(future.result())
        except grpc.RpcError as error:
            return error.code(), error.details()

    def call(self, method: str, timeout_seconds: float = TIMEOUT_SECONDS, **fields: Any) -> Any:
        return self.outcome(self.begin(method, timeout_seconds, **fields))

    def observe(self, name: bytes) -> Any:
        return self.client.stream("v3electionpb.Election/Observe", {"name": name}, keep_open=False)

    def normalize(self, response: Any) -> str:
        """Return a response as text that must be the same for both servers."""
        response.header.cluster_id = response.header.member_id = response.header.raft_term = 0
        response.header.revision -= self._start_revision
        return str(response)

    def wait_for_keys(self, count: int) -> list[bytes]:
        """Wait until the store has `count` keys, and return them."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            keys = [kv.key for kv in self.client.Range(key=b"\0", range_end=b"\0").kvs]
            if len(keys) == count:
                return keys
            time.sleep(0.01)
        raise AssertionError(f"expected {count} keys, found {keys}")


def errors(recipes: Recipes) -> Iterator[Any]:
    leader = v3electionpb.LeaderKey(name=b"e", key=b"e/1", rev=1, lease=1)
    yield recipes.call("Leader", name=b"e")
    yield recipes.call("Campaign", name=b"e", lease=999, value=b"v")
    yield recipes.call("Lock", name=b"e", lease=999)
    yield recipes.call("Lock", name=b"e", lease=-5)
    yield recipes.call("Proclaim", value=b"v")
    yield recipes.call("Resign")
    yield recipes.call("Resign", leader=leader)
    yield recipes.call("Proclaim", leader=leader, value=b"v")
    leader.key = b""
    yield recipes.call("Resign", leader=leader)
    yield recipes.call("Proclaim", leader=leader, value=b"v")
    yield recipes.call("Unlock")
    yield recipes.call("Unlock", key=b"nothing")


def locks(recipes: Recipes) -> Iterator[Any]:
    for lease in (1, 2, 3):
        recipes.client.LeaseGrant(ID=lease, TTL=60)
    yield recipes.call("Lock", name=b"m", lease=1)
    yield recipes.call("Lock", name=b"m", lease=1)
    second = recipes.begin("Lock", name=b"m", lease=2)
    yield recipes.wait_for_keys(2)
    third = recipes.begin("Lock", name=b"m", lease=3)
    yield recipes.wait_for_keys(3)
    yield recipes.call("Unlock", key=b"m/1")
    yield recipes.outcome(second)
    recipes.client.LeaseRevoke(ID=2)
    yield recipes.outcome(third)


def abandoned_calls(recipes: Recipes) -> Iterator[Any]:
    for lease in (1, 2, 3):
        recipes.client.LeaseGrant(ID=lease, TTL=60)
    yield recipes.call("Lock", name=b"m", lease=1)
    yield recipes.call("Campaign", name=b"e", lease=1, value=b"1")
    timing_out = [
        recipes.begin("Lock", SHORT_TIMEOUT_SECONDS, name=b"m", lease=2),
        recipes.begin("Campaign", SHORT_TIMEOUT_SECONDS, name=b"e", lease=2, value=b"2"),
    ]
    yield recipes.wait_for_keys(4)  # both are queued in the store, so their removal is written too
    yield [type(recipes.outcome(future)) for future in timing_out]  # client and server race to report it
    yield recipes.wait_for_keys(2)
    canceled = recipes.begin("Lock", name=b"m", lease=3)
    yield recipes.wait_for_keys(3)
    canceled.cancel()
    yield recipes.wait_for_keys(2)
    yield recipes.call("Unlock", key=b"m/1")


def revoked_leases(recipes: Recipes) -> Iterator[Any]:
    for lease in (1, 2):
        recipes.client.LeaseGrant(ID=lease, TTL=60)
    yield recipes.call("Lock", name=b"m", lease=1)
    waiting = recipes.begin("Lock", name=b"m", lease=2)
    yield recipes.wait_for_keys(2)
    recipes.client.LeaseRevoke(ID=2)
    recipes.client.LeaseRevoke(ID=1)
    yield recipes.outcome(waiting)


def elections(recipes: Recipes) -> Iterator[Any]:
    for lease in (1, 2):
        recipes.client.LeaseGrant(ID=lease, TTL=60)
    observed = recipes.observe(b"e")
    leader = recipes.begin("Campaign", name=b"e", lease=1, value=b"1").result().leader
    yield recipes.normalize(next(observed))
    yield recipes.call("Campaign", name=b"e", lease=1, value=b"1")
    yield recipes.call("Campaign", name=b"e", lease=1, value=b"2")
    yield recipes.normalize(next(observed)).replace("header", "")
    waiting = recipes.begin("Campaign", name=b"e", lease=2, value=b"3")
    yield recipes.wait_for_keys(2)
    yield recipes.call("Proclaim", leader=leader, value=b"4")
    yield recipes.normalize(next(observed)).replace("header", "")
    yield recipes.call("Leader", name=b"e")
    yield recipes.call("Resign", leader=leader)
    yield recipes.outcome(waiting)
    yield recipes.normalize(next(observed))
    yield recipes.call("Resign", leader=leader)
    yield recipes.call("Proclaim", leader=leader, value=b"5")
    observed.cancel()


def sessions_without_a_lease(recipes: Recipes) -> Iterator[Any]:
    leader = recipes.begin("Campaign", name=b"e", value=b"1").result().leader
    key = recipes.begin("Lock", name=b"m").result().key
    yield leader.key == b"e/%x" % leader.lease
    leases = [recipes.client.LeaseTimeToLive(ID=lease) for lease in (leader.lease, int(key.split(b"/")[1], 16))]
    yield [lease_info.grantedTTL for lease_info in leases]
    leader.lease = 0
    yield recipes.call("Proclaim", leader=leader, value=b"2")
    yield recipes.call("Resign", leader=leader)
    yield len(recipes.client.LeaseLeases().leases)


Scenario = Callable[[Recipes], Iterator[Any]]
SCENARIOS: tuple[Scenario, ...] = (
    errors,
    locks,
    abandoned_calls,
    revoked_leases,
    elections,
    sessions_without_a_lease,
)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_locks_and_elections_match_etcd_over_grpc(server_pool: ServerPool, scenario: Scenario) -> None:
    """A scenario makes Lock and Election calls and yields their outcomes, with revisions relative to its start."""
    with connect(server_pool.etcd()) as etcd, connect(server_pool.tested()) as tested:
        start_revision = reset_servers(etcd, tested)
        expected = list(scenario(Recipes(etcd, _revision(etcd, start_revision))))
        assert list(scenario(Recipes(tested, _revision(tested, start_revision)))) == expected


def _revision(client: Client, at_least: int) -> int:
    revision = int(client.Range(key=b"none").header.revision)
    assert revision >= at_least
    return revision


def post_normalized(server: Server, path: str, body: dict[str, Any]) -> tuple[int, Any]:
    """Post to the JSON gateway, and return the status and the response without server-specific fields."""
    status, response = post(server, path, body)
    if isinstance(response, dict):
        response.pop("header", None)
        if "code" in response:  # etcd 3.6's gateway has a different error format, tested separately
            response = {"code": response["code"], "message": response["message"]}
    return status, response


def run_json_scenario(server: Server) -> list[Any]:
    leader = {"name": b64("e"), "key": b64("e/1"), "lease": "1"}
    responses = [
        post_normalized(server, "/v3/lease/grant", {"ID": "1", "TTL": "60"})[0],
        post_normalized(server, "/v3/election/leader", {"name": b64("e")}),
        post_normalized(server, "/v3/lock/lock", {"name": b64("m"), "lease": "1"}),
        post_normalized(server, "/v3/lock/unlock", {"key": b64("m/1")}),
        post_normalized(server, "/v3/lock/unlock", {}),
    ]
    status, campaign = post_normalized(
        server, "/v3/election/campaign", {"name": b64("e"), "lease": "1", "value": b64("v")}
    )
    leader["rev"] = campaign["leader"].pop("rev")
    responses += [
        (status, campaign),
        post_normalized(server, "/v3/election/proclaim", {"leader": leader, "value": b64("w")}),
    ]
    status, current_leader = post_normalized(server, "/v3/election/leader", {"name": b64("e")})
    for name in ("create_revision", "mod_revision"):
        current_leader["kv"].pop(name)
    responses += [(status, current_leader), post_normalized(server, "/v3/election/resign", {"leader": leader})]
    return responses


def test_locks_and_elections_match_etcd_over_json(server_pool: ServerPool) -> None:
    with connect(server_pool.etcd()) as etcd, connect(server_pool.tested()) as tested:
        reset_servers(etcd, tested)
    assert run_json_scenario(server_pool.tested()) == run_json_scenario(server_pool.etcd())


def test_a_lock_request_that_is_repeated_after_an_http_timeout_keeps_its_key(tested: Server) -> None:
    """Closing an HTTP/1.1 connection looks like a half-close, so the first request outlives its client."""
    request = {"name": b64("m"), "lease": "2"}
    with connect(tested) as client, ThreadPoolExecutor() as pool:
        reset_servers(client)
        for lease in (1, 2):
            client.LeaseGrant(ID=lease, TTL=60)
        client("v3lockpb.Lock/Lock", name=b"m", lease=1)
        with pytest.raises(httpx.ReadTimeout):
            httpx.post(f"{tested.url}/v3/lock/lock", json=request, timeout=SHORT_TIMEOUT_SECONDS)
        repeated = pool.submit(post, tested, "/v3/lock/lock", request)
        assert not wait([repeated], timeout=1).done
        client("v3lockpb.Lock/Unlock", key=b"m/1")
        status, response = repeated.result()
        assert (status, response.get("key")) == (200, b64("m/2"))
        client.Put(key=b"later")  # It follows any deletion that the first request has started.
        assert client.Range(key=b"m/2").count == 1
