"""`diagnose` says what has filled a store, but only to a user who may read all keys."""

from contextlib import suppress

import pytest

from dualmode import Client, EtcdError
from dualmode.ctl.program import main
from tests.harness.cluster import Cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("keys", "kind"), [(1000, "100% is in new keys"), (3, "0% is in new keys")])
def test_root_learns_the_prefix_and_whether_a_compaction_helps(tmp_path, capsys, keys, kind):
    def diagnose(user):
        main([f"--endpoints={url}", f"--user={user}:secret", "--command-timeout=60s", "diagnose"], lambda: None, "ctl")
        text = " ".join(capsys.readouterr().out.split())
        assert "storage quota" in text
        return text

    with Cluster(tmp_path, ("--quota-backend-bytes=3000000", "--bcrypt-cost=4"), has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode"})
        url = cluster.members["m1"].url
        with Client(url, timeout=60) as etcd, suppress(EtcdError):
            for number in range(1000):
                etcd.put(f"/apps/{'jobs' if number % 5 else 'web'}/{number % keys}", "v" * 20_000)
        for command in ("user add root:secret", "user add guest:secret", "auth enable"):
            assert main([f"--endpoints={url}", "--command-timeout=60s", *command.split()], lambda: None, "ctl") == 0
        assert f"80% of it under /apps/jobs/. {kind}" in diagnose("root")
        assert "/apps/" not in diagnose("guest")


def test_writes_that_are_too_small_to_have_filled_the_store_are_not_blamed(tmp_path, capsys):
    with Cluster(tmp_path, ("--quota-backend-bytes=3000000",), has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode"})
        url = cluster.members["m1"].url
        with Client(url, timeout=60) as etcd:
            for number in range(26):
                etcd.put(f"/leaked/{number}", "v" * 100_000)
            for _ in range(100):
                etcd.put("/heartbeats/a", "up")
        main([f"--endpoints={url}", "--command-timeout=60s", "diagnose"], lambda: None, "ctl")
    output = capsys.readouterr().out
    assert "close to its quota" in output
    assert "/heartbeats/" not in output
