"""What a start passes from the options and the disk to a running member."""

import os

import httpx
import pytest
from structlog.testing import capture_logs

from dualmode.member.cluster.admission import JOIN_PATH
from tests.harness.waiting import until
from tests.system.options.servers import address_of, free_url, member_client, silent_server


async def test_a_small_disk_gets_a_log_snapshot_after_a_sixteenth_of_its_size(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((10**6, 10**6, 64, 60, 60, 0, 0, 0, 0, 255)))
    async with member_client(tmp_path) as etcd:
        with capture_logs() as logs:
            for _ in range(5):
                await etcd.put(b"a", bytes(10**6))
            await until(lambda: any(line["event"] == "saved snapshot" for line in logs), 20)


@pytest.mark.slow
async def test_an_applicant_belongs_to_the_cluster_if_it_lists_the_same_hosts(tmp_path):
    """Both hosts are this member."""
    peer_url, other_url = free_url(), free_url()
    hosts = [address_of(peer_url), address_of(other_url)]
    flags = [f"--listen-peer-urls={peer_url},{other_url}", f"--initial-advertise-peer-urls={peer_url}"]
    flags += [f"--cluster-hosts={','.join(hosts)}", "--cluster-size=1", "--cluster-allow-insecure-peers"]
    async with (
        silent_server() as applicant,
        member_client(tmp_path, *flags) as etcd,
        httpx.AsyncClient(base_url=peer_url, trust_env=False, verify=False, timeout=60) as http,
    ):
        cluster_id = (await etcd.put(b"a", b"")).header.cluster_id
        request = {"name": "new", "peerURLs": [applicant.url], "clusterID": cluster_id, "size": 2}
        responses = [await http.post(JOIN_PATH, json=request | {"hosts": listed}) for listed in (hosts[:1], hosts)]
        assert [response.status_code for response in responses] == [403, 200]
