"""Quotas, alarms and maintenance calls, compared with etcd."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import Client, connect, error_of, reset_servers
from tests.harness.server_under_test import start_server_under_test
from tests.harness.servers import ETCDCTL, Server, start_etcd
from tests.harness.waiting import eventually
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop

#: etcd's empty database is about 20 KiB; a few puts exceed a megabyte on both servers.
QUOTA_BYTES = 1 << 20

NO_SPACE = (grpc.StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
GET, ACTIVATE, DEACTIVATE = range(3)
NOSPACE, CORRUPT = 1, 2


def is_served(client: Client) -> bool:
    """Return whether the server responds, even with an error."""
    outcome = error_of(client.Range, key=b"0")
    return outcome is None or outcome[0] is not grpc.StatusCode.UNAVAILABLE


def _create_directory(directory: Path) -> Path:
    directory.mkdir()
    return directory


@pytest.fixture
def small_servers(tmp_path: Path) -> Iterator[tuple[Server, Server]]:
    """(etcd, the tested server) with a small quota."""
    flags = (f"--quota-backend-bytes={QUOTA_BYTES}",)
    with contextlib.ExitStack() as stack:
        etcd = stack.enter_context(start_etcd(_create_directory(tmp_path / "etcd"), flags=flags))
        yield etcd, stack.enter_context(start_server_under_test(_create_directory(tmp_path / "tested"), flags=flags))


def put_until_full(client: Client) -> Any:
    """Put until a write is refused, and return the error. etcd refuses late, because its file grows every 100 ms."""
    for number in range(400):
        refusal = error_of(client.Put, key=b"%d" % number, value=b"v" * 50_000)
        if refusal is not None:
            return refusal
    return None


def test_a_full_store_refuses_writes_and_recovers_like_etcd(small_servers: tuple[Server, Server]) -> None:
    outcomes = []
    for server in small_servers:
        with connect(server) as client:
            outcome: list[Any] = [put_until_full(client)]
            alarms = client.Alarm(action=GET).alarms
            outcome.append([alarm.alarm for alarm in alarms])
            outcome.append(len(client.Status().errors))
            put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
            outcome += [
                error_of(client.Put, key=b"a"),
                error_of(client.Txn, failure=[put]),
                error_of(client.LeaseGrant, TTL=5),
                # A read-only Txn is not compared: etcd 3.5.1 refuses it, but later releases do not.
                error_of(client.Range, key=b"0"),
                error_of(client.DeleteRange, key=b"\0", range_end=b"\0"),
            ]
            client.Compact(revision=client.Range(key=b"0").header.revision, physical=True)
            client.Defragment()
        server.stop()
        server.launch()  # it never reports healthy while an alarm is raised
        with connect(server) as client:
            eventually(lambda: is_served(client), "the member serves")  # a proxy's channel stays ready regardless
            outcome.append(error_of(client.Put, key=b"a"))
            response = client.Alarm(action=DEACTIVATE, memberID=alarms[0].memberID, alarm=NOSPACE)
            outcome.append([alarm.alarm for alarm in response.alarms])
            outcome.append(error_of(client.Put, key=b"a", value=b"v" * 50_000))
            outcome.append(error_of(client.LeaseGrant, TTL=5))
        outcomes.append(outcome)
    assert outcomes[0][0] == NO_SPACE
    assert outcomes[1] == outcomes[0]


def etcdctl(server: Server, *arguments: str) -> str:
    command = [str(ETCDCTL), f"--endpoints={server.url}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=20).stdout


def test_etcdctl_lists_and_disarms_alarms(small_servers: tuple[Server, Server]) -> None:
    outputs = []
    for server in small_servers:
        with connect(server) as client:
            put_until_full(client)
            member_id = client.Status().header.member_id
        listed = [etcdctl(server, "alarm", step) for step in ("list", "disarm", "list")]
        outputs.append([text.replace(str(member_id), "ID") for text in listed])
    assert "NOSPACE" in outputs[0][0]
    assert outputs[1] == outputs[0]


@pytest.fixture
def clients(server_pool: ServerPool) -> Iterator[tuple[Client, Client]]:
    with connect(server_pool.etcd()) as etcd, connect(server_pool.tested()) as tested:
        reset_servers(etcd, tested)
        yield etcd, tested


def test_a_corrupt_alarm_blocks_writes(clients: tuple[Client, Client]) -> None:
    outcomes = []
    for client in clients:
        client.Put(key=b"a", value=b"1")
        client.LeaseGrant(ID=7, TTL=60)
        client.Alarm(action=ACTIVATE, memberID=5, alarm=CORRUPT)
        try:
            outcomes.append(
                [
                    error_of(client.Put, key=b"a"),
                    error_of(client.DeleteRange, key=b"a"),
                    error_of(client.Txn, success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a"))]),
                    error_of(client.Compact, revision=1),
                    error_of(client.LeaseGrant, TTL=60),
                    error_of(client.LeaseRevoke, ID=7),
                    error_of(client.Range, key=b"a"),
                    error_of(client.Txn, success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]),
                    list(client.Status().errors),
                ]
            )
        finally:
            client.Alarm(action=DEACTIVATE, memberID=5, alarm=CORRUPT)
        outcomes[-1].append(error_of(client.Put, key=b"a"))
    assert outcomes[0][0] == (grpc.StatusCode.DATA_LOSS, "etcdserver: corrupt cluster")
    assert outcomes[1] == outcomes[0]


def test_moving_leadership_to_an_unknown_member_fails_like_etcd(clients: tuple[Client, Client]) -> None:
    """Transfers to IDs that no member has fail alike. A transfer to the leader itself succeeds on both servers."""
    outcomes = []
    for client in clients:
        member_id = client.Status().header.member_id
        move = client.MoveLeader
        outcomes.append([error_of(move, targetID=target) for target in (0, member_id + 1)])
        response = client.MoveLeader(targetID=member_id)
        outcomes[-1].append(response.HasField("header"))
    assert outcomes[1] == outcomes[0]


def test_defragment_returns_no_header_and_the_hash_is_stable(clients: tuple[Client, Client]) -> None:
    for client in clients:
        client.Put(key=b"a", value=b"1")
        assert not client.Defragment().HasField("header")
        assert client.Hash().hash == client.Hash().hash


def test_hashkv_matches_etcd_at_current_and_past_revisions(clients: tuple[Client, Client]) -> None:
    first_revision = clients[0].Range(key=b"a").header.revision
    for client in clients:
        for number in range(60):
            client.Put(key=b"%d" % (number % 9), value=b"v" * number)
            if number % 10 == 9:
                client.DeleteRange(key=b"3", range_end=b"5")
    last_revision = clients[0].Range(key=b"a").header.revision
    assert clients[1].Range(key=b"a").header.revision == last_revision
    for revision in (0, first_revision + 20, first_revision + 50):
        etcd, tested = (client.HashKV(revision=revision) for client in clients)
        assert (tested.hash, tested.compact_revision) == (etcd.hash, etcd.compact_revision)


@pytest.mark.parametrize("version", ["", "x", "3", "2.9", "9.9.9"])
def test_bad_downgrades_are_refused_like_etcd(clients: tuple[Client, Client], version: str) -> None:
    """Action 0 is VALIDATE. Each target version is malformed or is not the previous minor version."""
    etcd, tested = (error_of(client.Downgrade, action=0, version=version) for client in clients)
    assert tested == etcd
