"""A proxy follows membership changes without failing its clients' calls."""

from __future__ import annotations

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc
import httpx
import pytest

from tests.harness.cluster import Cluster
from tests.harness.grpc_client import Client, error_of, try_put
from tests.harness.proxy_process import DualmodeProxy
from tests.harness.servers import ETCD_CRASH_FLAGS, start_proxy
from tests.harness.waiting import eventually
from tests.harness.writer import PREFIX, PREFIX_END, ConcurrentWriters, check_server

pytestmark = pytest.mark.interop


@pytest.mark.full
def test_a_proxy_follows_member_replacement(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd", "e1": "etcd", "d0": "dualmode"})
        cluster.wait_for_leader()
        first = cluster.members["e0"]
        with DualmodeProxy(tmp_path, f"--initial-cluster=e0={first.peer_url}", "--proxy-refresh-interval=500") as proxy:
            client = Client(proxy.target)
            eventually(lambda: try_put(client, "a"), "the first put")
            for number, (removed, program) in enumerate((("e0", "dualmode"), ("e1", "etcd"), ("d0", "etcd"))):
                cluster.add(f"n{number}", program)
                cluster.remove(removed)
                cluster.wait_for_leader()
                eventually(lambda number=number: try_put(client, f"k{number}"), "a put after a replacement")
            client.close()
        # None of the configured endpoints is left; the proxy reconnects using its saved member list.
        with DualmodeProxy(tmp_path, f"--initial-cluster=e0={first.peer_url}") as proxy:
            client = Client(proxy.target)
            eventually(lambda: try_put(client, "z"), "a put after a restart")
            found = {kv.key for kv in client.Range(key=b"k", range_end=b"l").kvs}
            assert found == {b"k0", b"k1", b"k2"}
            client.close()


@pytest.mark.parametrize("has_own_user", [True, False])
def test_a_proxy_follows_members_with_authentication_enabled(tmp_path: Path, has_own_user: bool) -> None:
    """The proxy lists the members as its own user, which needs no role, or with a client's login."""
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"d0": "dualmode", "d1": "dualmode", "d2": "dualmode"})
        cluster.wait_for_leader()
        for command in ("user add root:r", "user grant-role root root", "user add proxy:p", "auth enable"):
            cluster.ctl(*command.split())
        flags = ("--proxy-user=proxy:p",) if has_own_user else ()
        with DualmodeProxy(tmp_path, f"--endpoints={cluster.members['d0'].target}", *flags) as proxy:
            client = Client(proxy.target)
            if not has_own_user:
                eventually(lambda: proxy.has_logged("cannot list the members"), "the failure is logged")
                assert client.Authenticate(name="root", password="r").token
            eventually(lambda: proxy.has_logged("endpoints found"), "the other members are known")
            cluster.kill("d0")
            eventually(lambda: not error_of(client.Authenticate, name="root", password="r"), "another member serves")
            client.close()


def test_a_proxy_fails_over_from_a_frozen_endpoint(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd", "e1": "etcd", "e2": "etcd"})
        cluster.wait_for_leader()
        flags = f"--endpoints={cluster.endpoints()}"
        with DualmodeProxy(tmp_path, flags) as proxy:
            client = Client(proxy.target)
            eventually(lambda: try_put(client, "a"), "the first put")
            for name in list(cluster.members):
                with cluster.paused(name):
                    eventually(lambda name=name: try_put(client, f"during-{name}"), "a put while a member is frozen")
                cluster.wait_for_leader()
            client.close()


def test_a_read_only_proxy_serves_reads_and_refuses_writes(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd"})
        cluster.ctl("put", "a", "1")
        with DualmodeProxy(tmp_path, f"--endpoints={cluster.endpoints()}", "--proxy=readonly") as proxy:
            client = Client(proxy.target)
            assert client.Range(key=b"a").kvs[0].value == b"1"
            assert client.Txn(success=[]).succeeded
            for operation, status in (("request_range", 200), ("request_put", 501)):
                txn = {"success": [{operation: {"key": "YQ=="}}]}
                response = httpx.post(f"http://{proxy.target}/v3/kv/txn", json=txn)
                assert response.status_code == status
                assert status != 200 or response.json()["responses"][0]["response_range"]["kvs"][0]["value"] == "MQ=="
            for call in (lambda: client.Put(key=b"a", value=b"2"), lambda: client.LeaseGrant(TTL=5)):
                with pytest.raises(grpc.RpcError) as caught:
                    call()
                assert caught.value.code() is grpc.StatusCode.PERMISSION_DENIED  # type: ignore[attr-defined]
            client.close()
        assert cluster.ctl("get", "a", "--print-value-only").stdout.strip() == "1"


def test_a_stopping_proxy_cancels_watches_without_waiting(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd"})
        with DualmodeProxy(tmp_path, f"--endpoints={cluster.endpoints()}") as proxy:
            client = Client(proxy.target)
            responses = client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"a"}}, timeout_seconds=60)
            assert next(responses).created
            assert proxy.process.stop() == 0
            with pytest.raises(grpc.RpcError) as raised:
                next(responses)
            assert raised.value.details() == "etcdserver: server stopped"  # type: ignore[attr-defined]
            client.close()


def _watch_writes(target: str, events: list[tuple[int, bytes]], stop: threading.Event) -> None:
    """Record the revision and key of each write. The short timeout makes the watch resume even without faults."""
    with Client(target, timeout_seconds=2.0) as client:
        while not stop.wait(0.02):
            create = {"key": PREFIX, "range_end": PREFIX_END, "start_revision": events[-1][0] + 1 if events else 1}
            with suppress(grpc.RpcError):
                for response in client.stream("etcdserverpb.Watch/Watch", {"create_request": create}):
                    events += [(event.kv.mod_revision, event.kv.key) for event in response.events]


@pytest.mark.full
@pytest.mark.parametrize("program", ["etcd", "dualmode"])
def test_writes_and_watches_through_a_proxy_survive_member_faults(tmp_path: Path, program: str) -> None:
    """Unlike the simulation, this puts a proxy before etcd, and accepts only errors that etcd's clients expect."""
    writers, events, stop = ConcurrentWriters(), [], threading.Event()
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, ("--heartbeat-interval=50", "--election-timeout=500")))
        cluster.start_new(dict.fromkeys("abc", program), ETCD_CRASH_FLAGS if program == "etcd" else ())
        endpoints = ",".join(member.url for member in cluster.members.values())
        proxy = stack.enter_context(start_proxy(tmp_path, endpoints, flags=("--endpoints-auto-sync-interval=500ms",)))
        watching = stack.enter_context(ThreadPoolExecutor()).submit(_watch_writes, proxy.target, events, stop)
        stack.callback(stop.set)
        with writers.running([proxy.target], timeout_seconds=3.0):
            for fault in (cluster.paused, cluster.partitioned):
                with fault(leader := cluster.wait_for_leader()):
                    cluster.wait_for_leader_without(leader)
                    writers.wait_for(50)
            for victims in ("a", "abc"):
                for name in victims:
                    cluster.kill(name)
                cluster.restart(*victims)
                writers.wait_for(50)
            cluster.add("d", program)
            cluster.remove("a")
            writers.wait_for(50)
        cluster.wait_until_equal()
        history = sorted((kv.mod_revision, kv.key) for kv in check_server(writers.ledger, cluster.root))
        eventually(lambda: watching.done() or history[-1] in events[-1:], "the watch catches up")
    watching.result()
    assert events == history
    expected = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
    # A proxy passes on the error of a removed etcd member, because the write may have been applied.
    allowed = {(grpc.StatusCode.UNKNOWN, "raft: stopped")} if program == "etcd" else set()
    assert {error for error in writers.errors if error[0] not in expected} <= allowed


@pytest.mark.slow
def test_a_proxy_leaves_a_draining_member_before_it_stops(tmp_path: Path) -> None:
    """After SIGTERM, a member keeps serving for --drain-delay but reports that it is not ready.

    The proxy must switch to another member during that time.
    """
    with Cluster(tmp_path, ("--drain-delay=10m",)) as cluster:
        cluster.start_new(dict.fromkeys("abc", "dualmode"))
        first = cluster.members["a"]
        with start_proxy(tmp_path, first.target) as proxy:

            def in_use() -> list[str]:
                listed = httpx.get(f"{proxy.url}/proxy/endpoints").json()["endpoints"]
                return [entry["endpoint"] for entry in listed if entry["in_use"]] if len(listed) == 3 else []

            assert eventually(in_use, "the members are discovered") == [f"http://{first.target}"]
            first.signal(signal.SIGTERM)
            eventually(lambda: in_use() not in ([], [f"http://{first.target}"]), "the proxy fails over")
            assert first.running.is_alive
