"""Three members report the same prefix usage, whichever of them receives the writes."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from base64 import b64decode

import httpx
import pytest

import dualmode
from tests.interop.clusters.cluster import eventually

pytestmark = pytest.mark.interop
MAX_KEYS, MAX_BYTES = 30, 400
PREFIXES = ("a/", "b/")


def told(cluster: dualmode.Cluster) -> list[dict[str, tuple[int, int]]]:
    """Return the keys and bytes per prefix that `ctl` reports for each member; empty while one is still counting."""
    urls = ",".join(member.url for member in cluster.members)
    command = [sys.executable, "-m", "dualmode", "ctl", f"--endpoints={urls}", "endpoint", "usage", "-w", "json"]
    answers = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    found = [answer["Usage"]["prefixes"] for answer in answers]
    if any(one.get("is_being_counted") for prefixes in found for one in prefixes):
        return []
    return [
        {b64decode(one["prefix"]).decode(): (one.get("keys", 0), one.get("bytes", 0)) for one in prefixes}
        for prefixes in found
    ]


@pytest.mark.parametrize("seed", [1])
def test_all_members_report_the_same_usage(seed: int) -> None:
    dice, refused = random.Random(seed), 0
    limits = {"max_prefix_keys": {"a/": MAX_KEYS}, "max_prefix_bytes": {"b/": MAX_BYTES}}
    with dualmode.Cluster(**limits, snapshot_count=40, snapshot_catchup_entries=5) as cluster:  # type: ignore[arg-type]
        clients = [member.client() for member in cluster.members]

        def work(clients: list[dualmode.Client]) -> None:
            nonlocal refused
            for _ in range(100):
                etcd, prefix = dice.choice(clients), dice.choice(PREFIXES)
                try:
                    if dice.random() < 0.85:
                        etcd.put(f"{prefix}{dice.randrange(50)}", "x" * dice.randrange(30))
                    elif dice.random() < 0.8:
                        etcd.delete(f"{prefix}{dice.randrange(50)}")
                    else:
                        etcd.delete_prefix(f"{prefix}{dice.randrange(5)}")
                except dualmode.EtcdError as error:  # a busy machine may cause an election
                    refused += "--max-prefix-" in error.message

        def agree() -> bool:
            """Return whether every member's usage matches the stored keys."""
            there = {}
            for prefix in PREFIXES:
                found = list(clients[0].get_prefix(prefix))
                there[prefix] = len(found), sum(len(one.key) + len(one.value) for one in found)
            return told(cluster) == [there] * 3

        work(clients)
        eventually(agree, "all members know what is there")
        assert refused > 0
        assert len(list(clients[0].get_prefix("a/"))) <= MAX_KEYS
        behind = cluster.followers[0]
        behind.kill()
        work([etcd for etcd, member in zip(clients, cluster.members, strict=True) if member is not behind])
        behind.start()  # it is too far behind for the log, and gets a snapshot
        eventually(agree, "so does one that was away")
        received = httpx.get(f"{behind.url}/metrics").text
        assert 'etcd_network_snapshot_receive_success{From="' in received
        for etcd in clients:
            etcd.close()
