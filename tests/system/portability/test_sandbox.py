"""Members work where an emulator or a sandbox refuses optional system calls."""

import ctypes.util
import os
import sys
from pathlib import Path

import pytest

import dualmode
from tests.harness.cluster import Cluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not ctypes.util.find_library("seccomp"), reason="needs Debian's libseccomp2"),
]


@pytest.mark.full
@pytest.mark.parametrize("error", ["ENOSYS", "EPERM"])
def test_members_replicate_flush_restart_and_report_without_optional_system_calls(tmp_path, error):
    program = (sys.executable, "-P", str(Path(__file__).with_name("sandbox.py")), error, "member")
    values = {b"%d" % number: os.urandom(1 << 20) for number in range(8)}
    with Cluster(tmp_path, ("--peer-auto-tls",), is_peer_tls=True, has_relays=False, probe="/health") as cluster:
        cluster.start_new(dict.fromkeys("ab", program))
        url = cluster.members["a"].url
        with dualmode.Client(url, timeout=60) as client:
            for key, value in values.items():
                client.compact(client.put(key, value).revision)
            client.defragment()
            client.snapshot(tmp_path / "snapshot")
            assert cluster.members["a"].running.stop() == 0
            cluster.restart("a")
            assert {kv.key: kv.value for kv in client.get_prefix("")} == values
        for path in ("/metrics", "/debug/vars"):
            cluster.http.get(url + path).raise_for_status()
        cluster.wait_until_equal()
        assert cluster.members["a"].running.log_since_launch().count("TCP_NODELAY") == 1
