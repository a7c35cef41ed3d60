"""`ctl diagnose` exits with 0 throughout ordinary work on three members with mutual TLS and authentication."""

import json
import socket
import subprocess
import sys
import time
from contextlib import suppress

import pytest

from tests.harness.cluster import ROOT_PASSWORD, Cluster
from tests.harness.processes import free_port
from tests.harness.servers import make_certificates
from tests.system.operations.cluster_operator import BUSY_MACHINE, NAMES, TIMEOUT_SECONDS, Operator

pytestmark = [pytest.mark.interop, pytest.mark.slow, pytest.mark.full]

#: Settings of etcd's sample configuration file.
COPIED = ("--proxy=off", "--proxy-failure-wait=5000", "--max-snapshots=5", "--strict-reconfig-check=false")
NOTES = {"connections-rejected", "frequent-logins", "logins-failing", "option-ignored", "store-growing-fast"}


def test_an_import_new_clients_typos_probes_and_copied_settings_cause_only_notes(tmp_path, capsys):
    flags = (*COPIED, "--bcrypt-cost=4", "--election-timeout=5000", "--quota-backend-bytes=1000000000")
    with Cluster(tmp_path, flags, make_certificates(tmp_path / "tls"), has_relays=False) as cluster:
        cluster.start_new(dict.fromkeys(NAMES, "dualmode"))
        cluster.enable_authentication()
        operator, member, seen = Operator(cluster, capsys), cluster.members["m1"], set()
        operator.until(lambda report: {found["severity"] for found in report["findings"]} == {"note"})

        def diagnose():
            status, output = operator.ctl("diagnose", "-w", "json", "--command-timeout=60s")
            findings = json.loads(output.out)["findings"]
            alarms = {found["problem"] for found in findings if found["severity"] != "note"}
            assert alarms <= BUSY_MACHINE, findings
            assert status == bool(alarms)
            seen.update(found["problem"] for found in findings)

        deadline, imported = time.monotonic() + TIMEOUT_SECONDS, 0
        with operator.client("m1") as etcd:
            while not seen >= NOTES:
                assert time.monotonic() < deadline, seen
                for number in range(imported, imported := min(imported + 10, 100)):
                    etcd.put(f"import/{number}", b"v" * 1_000_000)
                for password in ("typo", *[ROOT_PASSWORD] * 5):
                    cluster.http.post(f"{member.url}/v3/auth/authenticate", json={"name": "root", "password": password})
                with socket.create_connection(("127.0.0.1", member.client_port), 60) as probe, suppress(OSError):
                    probe.sendall(b"GET /health HTTP/1.0\r\n\r\n")
                    probe.recv(1000)
                diagnose()
                time.sleep(1)


def test_the_exit_of_a_process_outside_the_member_list_is_a_note_unless_it_is_another_clusters(tmp_path, capsys):
    with Cluster(tmp_path, ("--initial-cluster-token=own",), has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode"})
        member, url = cluster.members["m1"], f"http://127.0.0.1:{free_port()}"
        command = [sys.executable, "-m", "dualmode", "member", f"--initial-cluster=default={url},m1={member.peer_url}"]
        command += [f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
        command += [f"--listen-client-urls={member.url}", f"--advertise-client-urls={member.url}"]  # which is in use
        for token, is_shown in (("other", False), ("own", True)):
            assert subprocess.run([*command, f"--initial-cluster-token={token}"], cwd=tmp_path, timeout=120).returncode
            status, output = Operator(cluster, capsys).ctl("diagnose", "--command-timeout=60s", via=["m1"])
            assert (status, "has exited" in output.out) == (0, is_shown)
