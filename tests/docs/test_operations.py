"""The manual's runbooks work in order, with only the addresses changed and each failure injected first."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from tests.campaigns.runbooks.page import (
    FAILURES,
    FUNCTIONS,
    ROTATE_CA,
    ROTATION,
    SET_UP,
    blocks,
    moved,
    operators_environment,
    own_address,
    runbooks,
    with_lost_responses,
)

#: Repeats the rotation, which must replace everything again, keep a copy, and leave a CA that can issue certificates.
AFTER_ROTATION = """
cp -r certs before
{rotation}
for name in ca ca-key server peer proxy client-root; do
    if cmp before/$name.pem certs/$name.pem; then exit 1; fi
done
[ $(ls certs.old.*/ca-key.pem | wc -l) = 2 ]
dualmode certs create --client-cn alice
dualmode ctl user add alice --no-password; dualmode ctl user grant-role alice root
ETCDCTL_CERT=certs/client-alice.pem ETCDCTL_KEY=certs/client-alice-key.pem dualmode ctl user list
kill $(cat m3.pid); wait $(cat m3.pid) || true; start m3 32; healthy
"""
#: An application's certificate opens the client port, but not the peer port.
AFTER_SET_UP = """
dualmode certs create --client-cn app
request() {
    $PYTHON -c 'import http.client, ssl, sys
context = ssl.create_default_context(cafile="certs/ca.pem")
context.load_cert_chain(f"certs/{sys.argv[1]}.pem", f"certs/{sys.argv[1]}-key.pem")
connection = http.client.HTTPSConnection(sys.argv[2], context=context, timeout=60)
connection.request("GET", "/version")
sys.exit(connection.getresponse().status != 200)' "$@"
}
request client-app 127.0.0.1:12379
request peer 127.0.0.1:12380
if request client-app 127.0.0.1:12380; then exit 1; fi
rm certs/client-app*
"""
RESTORE = "Restoring a cluster"
#: A watch resumes after a write that the restore has lost. It must fail instead of waiting for that revision.
AROUND_RESTORE = """
seen=$(dualmode ctl put lost write -w fields | awk '/"Revision"/ {{print $3}}')
{restore}
timeout 60 dualmode ctl watch lost --rev $((seen + 1)) 2>&1 | grep "required revision has been compacted"
"""


@pytest.mark.parametrize("heading", runbooks())
def test_a_runbook_in_the_manual_uses_neither_kill_nor_rm_nor_test_helper_functions(heading: str) -> None:
    """A runbook is a section's shell commands. Those that inject a failure belong in the test, not in the manual."""
    functions = "|".join(re.findall(r"^(\w+)\(\)", FUNCTIONS, re.MULTILINE))
    assert not re.search(rf"\b(kill|rm|{functions})\b", runbooks()[heading])


@pytest.mark.parametrize(("name", "removed"), [("m3", ["c"]), ("m2", [])])
def test_a_member_is_replaced_only_if_its_name_and_url_agree(tmp_path, name, removed):
    """The operator adapts the name in the runbook, but not the URL."""
    listed = "b, started, m2, https://127.0.0.1:22380, , false\nc, started, m3, https://127.0.0.1:32380, , false"
    ctl = f'dualmode() {{ if [ $3 = list ]; then echo "{listed}"; else echo "${{@:3}}"; exit; fi; }}\n'
    script = ctl + runbooks()["Replacing a failed member"].replace("m3", name)
    printed = subprocess.check_output(["bash", "-c", script], cwd=tmp_path, text=True, timeout=60)
    assert printed.split() == ["remove", *removed]


@pytest.mark.full
def test_the_manuals_runbooks_run_in_order_and_recover_from_each_injected_failure(tmp_path: Path) -> None:
    """The manual's shell blocks run as one script. Each heading in FAILURES first breaks the cluster.

    After each repair, the key `hello` must still have the value `world`; the final read returns `again`.
    """
    environment = operators_environment(tmp_path)
    checks = dict.fromkeys(FAILURES, "dualmode ctl get hello\n")
    checks[ROTATION] = AFTER_ROTATION.format(rotation=ROTATE_CA)
    checks[SET_UP] = AFTER_SET_UP
    checks[RESTORE] += "dualmode ctl put old/key value\n"  # for the runbook that frees space
    scripts = blocks()
    scripts[RESTORE] = 2 * AROUND_RESTORE.format(restore=scripts[RESTORE])  # The same backup may be restored again.
    steps = [commands + checks.get(heading, "") for heading, commands in scripts.items()]
    script = with_lost_responses("\n".join([*steps, "dualmode ctl get hello"]))
    transcript = tmp_path / "transcript"
    with transcript.open("w") as output:  # not a pipe, which the members would keep open
        command = ["bash", "-e", "-c", moved(script, own_address())]
        shell = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=output, stderr=output)
    try:
        shell.wait(timeout=600)
    except subprocess.TimeoutExpired:
        shell.kill()
        logs = "\n".join(f"{log.name}: {log.read_text()[-1500:]}" for log in tmp_path.glob("*.log"))
        pytest.fail(f"the runbooks did not finish:\n{logs}\n{transcript.read_text()[-3000:]}")
    finally:
        _kill_processes(tmp_path)
    printed = transcript.read_text()
    assert shell.returncode == 0, printed
    assert printed.count("hello\nworld\n") == len(FAILURES), printed
    assert printed.count("hello\nagain\n") == 1, printed


def _kill_processes(directory: Path) -> None:
    """Kill the processes that the runbooks leave running."""
    for file in directory.glob("*.pid"):
        try:
            os.kill(int(file.read_text()), signal.SIGKILL)
        except ProcessLookupError:
            continue
