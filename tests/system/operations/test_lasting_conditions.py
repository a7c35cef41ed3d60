"""`ctl diagnose` reports lasting conditions of real members, and none of them for an ordinary restart."""

import shlex
import socket
import sys
from contextlib import ExitStack

import pytest

from tests.harness.cluster import Cluster
from tests.system.operations.cluster_operator import BUSY_MACHINE, NAMES, Operator

pytestmark = [pytest.mark.interop, pytest.mark.slow]

SKEWED = "import time; now = time.time; time.time = lambda: now() + 30; from dualmode.main import console; console()"
#: What a member that is stopped or starting causes, for as long as that takes.
PASSING = {"waiting", "no-leader", "member-down", "too-few-members", "endpoint-down", "reads-fail"}


@pytest.mark.full
def test_a_forgotten_learner_a_wrong_clock_and_an_ignored_option(tmp_path, capsys):
    with Cluster(tmp_path, has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode"})
        program = ("env", "ETCD_AUTO_COMPACTON_RETENTION=1h", "ETCD_SERVICE_HOST=a", sys.executable, "-c", SKEWED)
        cluster.add("m3", (*program, "member"), learner=True)
        operator = Operator(cluster, capsys)
        operator.finds("option-ignored", "did you mean ETCD_AUTO_COMPACTION_RETENTION", status=1)  # for the clock
        operator.finds("clock-skew", "The clock of m3 is", "ahead", status=1)
        assert "SERVICE_HOST" not in operator.ctl("diagnose")[1].out
        remedy = operator.finds("learner-not-promoted", "m3", status=1)
        assert operator.ctl(*shlex.split(remedy.split("`")[1])[2:], "--command-timeout=30s", via=["m1"])[0] == 0
        cluster.members["m3"].program = "dualmode"
        operator.restart("m3")
        operator.is_healthy_again()


@pytest.mark.full
@pytest.mark.parametrize(
    ("prefix", "flags", "problem"),
    [((), ("--max-connections=20",), "connection-limit"), (("prlimit", "--nofile=170"), (), "descriptors-exhausted")],
)
def test_a_member_that_is_out_of_connections_is_reported_by_its_peers(tmp_path, capsys, prefix, flags, problem):
    program = (*prefix, sys.executable, "-m", "dualmode", "member", *flags)
    with Cluster(tmp_path, has_relays=False, has_metrics_ports=True, probe="/readyz") as cluster, ExitStack() as leaked:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": program})
        operator, full = Operator(cluster, capsys), cluster.members["m3"]
        for _ in range(40):
            connection = leaked.enter_context(socket.create_connection(("127.0.0.1", full.client_port)))
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        alone = [full.url] if prefix else []  # Then no member responds, and only the kernel shows the cause.
        for endpoint in (cluster.members["m1"].url, f"http://127.0.0.1:{full.metrics_port}", *alone):
            operator.until(
                lambda report: problem in str(report), f"--endpoints={endpoint}", "--command-timeout=2s", via=["m3"]
            )


@pytest.mark.full
def test_a_connection_leak_is_reported_before_any_limit_is_reached(tmp_path, capsys):
    with Cluster(tmp_path, has_relays=False) as cluster, ExitStack() as leaked:
        cluster.start_new({"m1": "dualmode"})

        def leak_until_reported(report):
            for _ in range(10):
                address = ("127.0.0.1", cluster.members["m1"].client_port)
                connection = leaked.enter_context(socket.create_connection(address))
                connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return "127.0.0.1 holds" in str(report)

        operator = Operator(cluster, capsys)
        operator.until(leak_until_reported, via=["m1"])
        leaked.close()
        operator.until(lambda report: "connections-leaking" not in str(report), via=["m1"])


@pytest.mark.full
def test_forming_handovers_and_rolling_restarts_leave_no_finding(tmp_path, capsys):
    with Cluster(tmp_path, has_relays=False) as cluster:
        members, operator = [cluster.prepare(name, "dualmode") for name in NAMES], Operator(cluster, capsys)
        hosts = ",".join(f"127.0.0.1:{member.listen_port}" for member in members)

        def is_quiet(report):
            assert {found["problem"] for found in report["findings"]} <= PASSING | BUSY_MACHINE
            return not report["findings"]

        for member in members:
            member.flags = (f"--cluster-hosts={hosts}", "--cluster-size=3", "--cluster-allow-insecure-peers")
            operator.restart(member.name)
        operator.until(is_quiet)
        cluster.learn_ids()
        for name in NAMES * 2:
            cluster.move_leader(name)
            operator.until(is_quiet)
        for end in (cluster.stop, cluster.kill):
            for name in NAMES:
                cluster.move_leader(name)
                end(name)
                operator.restart(name)
                operator.until(is_quiet)
