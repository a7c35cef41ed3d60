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
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop
MAX_KEYS, MAX_BYTES = 30, 400
PREFIXES = ("a/", "b/")


def reported_usage(cluster: dualmode.Cluster) -> list[dict[str, tuple[int, int]]]:
    """Return the keys and bytes per prefix that `ctl` reports for each member; empty while one is still counting."""
    urls = ",".join(member.url for member in cluster.members)
    command = [sys.executable, "-m", "dualmode", "ctl", f"--endpoints={urls}", "endpoint", "usage", "-w", "json"]
    responses = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    found = [response["Usage"]["prefixes"] for response in responses]
    if any(usage.get("is_being_counted") for prefixes in found for usage in prefixes):
        return []
    return [
        {b64decode(usage["prefix"]).decode(): (usage.get("keys", 0), usage.get("bytes", 0)) for usage in prefixes}
        for prefixes in found
    ]


@pytest.mark.full
@pytest.mark.parametrize("seed", [1])
def test_all_members_report_the_same_usage(seed: int) -> None:
    """Usage is the number of keys and bytes under each prefix that has a quota (--max-prefix-keys or -bytes).

    Every member must report what is actually stored, also after it catches up from a snapshot.
    """
    rng, refused = random.Random(seed), 0
    limits = {"max_prefix_keys": {"a/": MAX_KEYS}, "max_prefix_bytes": {"b/": MAX_BYTES}}
    with dualmode.Cluster(**limits, snapshot_count=40, snapshot_catchup_entries=5) as cluster:  # type: ignore[arg-type]
        clients = [member.client() for member in cluster.members]

        def write_randomly(clients: list[dualmode.Client]) -> None:
            nonlocal refused
            for _ in range(100):
                etcd, prefix = rng.choice(clients), rng.choice(PREFIXES)
                try:
                    if rng.random() < 0.85:
                        etcd.put(f"{prefix}{rng.randrange(50)}", "x" * rng.randrange(30))
                    elif rng.random() < 0.8:
                        etcd.delete(f"{prefix}{rng.randrange(50)}")
                    else:
                        etcd.delete_prefix(f"{prefix}{rng.randrange(5)}")
                except dualmode.EtcdError as error:  # a busy machine may cause an election
                    refused += "--max-prefix-" in error.message

        def usage_matches() -> bool:
            """Return whether every member's usage matches the stored keys."""
            stored = {}
            for prefix in PREFIXES:
                found = list(clients[0].get_prefix(prefix))
                stored[prefix] = len(found), sum(len(kv.key) + len(kv.value) for kv in found)
            return reported_usage(cluster) == [stored] * 3

        write_randomly(clients)
        eventually(usage_matches, "all members report the stored usage")
        assert refused > 0
        assert len(list(clients[0].get_prefix("a/"))) <= MAX_KEYS
        lagging = cluster.followers[0]
        lagging.kill()
        write_randomly([etcd for etcd, member in zip(clients, cluster.members, strict=True) if member is not lagging])
        lagging.start()  # it is too far behind for the log, and gets a snapshot
        eventually(usage_matches, "the restarted member reports it too")
        received = httpx.get(f"{lagging.url}/metrics").text
        assert 'etcd_network_snapshot_receive_success{From="' in received
        for etcd in clients:
            etcd.close()
