"""Helpers for the tests that move data between etcd and dualmode."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import grpc

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import Client, connect
from tests.harness.processes import environment
from tests.harness.servers import ETCDCTL, Server

NAME = "one"
PEER_URL = "http://127.0.0.1:1"  # for members that never contact a peer


def run(*command: str | Path) -> str:
    """Run a command that must succeed, and return its standard output."""
    result = subprocess.run(
        [str(part) for part in command], capture_output=True, text=True, env=environment(), timeout=60, check=False
    )
    assert result.returncode == 0, f"{command}\n{result.stdout}\n{result.stderr}"
    return result.stdout


def write_history(client: Client) -> None:
    """Write a history with every kind of data that a snapshot must preserve."""
    lease = client.LeaseGrant(TTL=5000, ID=77).ID
    client.LeaseGrant(TTL=6000, ID=(1 << 62) + 5)
    for number in range(300):
        client.Put(key=b"key/%03d" % (number % 120), value=b"%d" % number * 20, lease=lease if number % 7 == 0 else 0)
    client.Put(key=b"large", value=bytes(range(256)) * 2000)
    client.Put(key=b"\x00\xff\x00", value=b"")
    client.Compact(revision=client.DeleteRange(key=b"key/050").header.revision, physical=True)
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"txn/a", value=b"1"))
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"key/010", range_end=b"key/020"))
    client.Txn(success=[put, delete])
    client.Put(key=b"key/011", value=b"again", lease=lease)


def visible_state(server: Server) -> dict[str, Any]:
    """Return everything that clients can observe in the store."""
    with connect(server) as client:
        everything = client.Range(key=b"\x00", range_end=b"\x00")
        newest = everything.header.revision
        compacted = client.HashKV().compact_revision
        # etcd 3.5.1 refuses the compacted revision itself; later releases and dualmode accept it.
        hashes = {
            revision: hash_at(client, revision)
            for revision in range(max(1, newest - 5), newest + 1)
            if revision != compacted
        }
        leases = {lease.ID for lease in client.LeaseLeases().leases}
        details = {lease_id: client.LeaseTimeToLive(ID=lease_id, keys=True) for lease_id in leases}
        return {
            "revision": newest,
            "keys": [kv.SerializeToString() for kv in everything.kvs],
            "hashes": hashes,
            "leases": {lease_id: (detail.grantedTTL, sorted(detail.keys)) for lease_id, detail in details.items()},
        }


def hash_at(client: Client, revision: int) -> tuple[int, int] | str:
    """Return the hash and the compacted revision at `revision`, or the error message."""
    try:
        response = client.HashKV(revision=revision)
    except grpc.RpcError as error:
        return str(error.details())
    return response.hash, response.compact_revision


def save_snapshot(server: Server, file: Path) -> None:
    """Save a snapshot of `server` with etcdctl."""
    run(ETCDCTL, f"--endpoints={server.url}", "snapshot", "save", file)


def restore_flags(data_dir: Path) -> list[str]:
    """Return the flags that restore a snapshot as a single member in `data_dir`."""
    return [
        f"--data-dir={data_dir}",
        f"--name={NAME}",
        f"--initial-cluster={NAME}={PEER_URL}",
        f"--initial-advertise-peer-urls={PEER_URL}",
    ]
