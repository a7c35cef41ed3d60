"""A real kube-apiserver keeps its watches when the leader of three TLS members is killed.

DUALMODE_LEADER_KILLS sets the number of kills.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from pathlib import Path

import httpx
import pytest

from tests.harness import slow_disk
from tests.harness.cluster import Cluster
from tests.harness.kube_apiserver import api_server
from tests.harness.servers import make_certificates
from tests.harness.waiting import eventually

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(not shutil.which("kube-apiserver"), reason="needs kube-apiserver, which conda-forge has"),
]

KILLS = int(os.environ.get("DUALMODE_LEADER_KILLS", "2"))
NAMES = ("a", "b", "c")
CONFIG_MAPS = "/api/v1/namespaces/kube-public/configmaps"


def cache_initializations(api: httpx.Client) -> dict[str, str]:
    """Return how often each resource was listed into its watch cache."""
    return dict(re.findall(r"^apiserver_watch_cache_initializations_total(\S+) (\d+)$", api.get("/metrics").text, re.M))


def watchers(cluster: Cluster, name: str) -> int:
    metrics = cluster.http.get(cluster.members[name].url + "/metrics").text
    return int(re.findall(r"^etcd_debugging_mvcc_watcher_total (\d+)", metrics, re.M)[0])


@pytest.mark.full
@pytest.mark.parametrize("has_proxy", [False, True], ids=["direct", "proxy"])
def test_no_watch_ends_when_the_leader_is_killed(tmp_path: Path, has_proxy: bool) -> None:
    """Slow disks make each election last until the watches reconnect. The long timeout rules out other elections."""
    tls = make_certificates(tmp_path / "tls").without_user()
    with Cluster(tmp_path, ("--election-timeout=3000",), tls, has_relays=False, probe="/health") as cluster:
        cluster.start_new(dict.fromkeys(NAMES, slow_disk.program(tmp_path / "hung")))
        if has_proxy:
            cluster.launch_proxy("proxy").process.wait_ready()
        urls = [cluster.server(name).url for name in cluster.proxies or NAMES]
        with (
            api_server("kube-apiserver", urls, tls, tmp_path) as api,
            api.stream("GET", CONFIG_MAPS, params={"watch": "true"}) as watch,
        ):
            events, caches = map(json.loads, watch.iter_lines()), cache_initializations(api)
            assert len(caches) > 30

            def are_all_watching() -> bool:
                return sum(watchers(cluster, name) for name in NAMES) >= len(caches)

            eventually(are_all_watching, "every resource is watched")
            for number in range(KILLS):
                busiest = max(NAMES, key=lambda name: watchers(cluster, name))
                cluster.move_leader(busiest)
                cluster.kill(busiest)
                cluster.restart(busiest)
                eventually(are_all_watching, "every resource is watched again")
                created = api.post(CONFIG_MAPS, json={"metadata": {"name": f"kill-{number}"}}).raise_for_status()
                assert next(events, None) == {"type": "ADDED", "object": created.json()}
                assert cache_initializations(api) == caches
                ended = re.findall(r"watch chan error.*|no leader", (tmp_path / "kube-apiserver.log").read_text())
                assert not ended, f"{len(ended)} watches ended at kill {number + 1}"
