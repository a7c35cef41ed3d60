"""`elect --listen` names the leaders that the candidates themselves know of."""

import json
import subprocess
from base64 import b64decode

import pytest

import dualmode
from tests.harness.processes import environment
from tests.harness.servers import DUALMODE


@pytest.mark.slow
def test_listening_follows_each_leader_and_ignores_an_election_with_a_nested_name():
    def next_value():
        printed = json.loads(listener.stdout.readline())
        [leader] = printed["kvs"]
        assert printed["header"]["revision"] >= leader["mod_revision"]
        return b64decode(leader["value"]).decode()

    with dualmode.Member() as member, member.client() as etcd, etcd.campaign("jobs/eu", "nested"):
        command = [*DUALMODE, "ctl", f"--endpoints={member.url}", "elect", "--listen", "jobs", "-w", "json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as listener:
            try:
                with etcd.campaign("jobs", "first") as held:
                    assert next_value() == "first"
                    held.proclaim("changed")
                    assert next_value() == "changed"
                with etcd.campaign("jobs", "second"):
                    assert next_value() == "second"
            finally:
                listener.kill()
