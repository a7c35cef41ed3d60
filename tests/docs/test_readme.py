"""The README's shell commands work as written. They run in namespaces of their own, on the default ports."""

import re
import shutil
import subprocess

import pytest

from tests.campaigns.runbooks.page import ROOT, operators_environment
from tests.harness.namespaces import unshare_command

#: `serve` stands for running a server in another terminal, and waiting until it logs that it is ready.
SET_UP = """
ip link set lo up
serve() {
    log=$(mktemp -p .)
    "$@" >$log 2>&1 &
    until grep -q 'ready to serve client requests' $log; do kill -0 $! || { cat $log >&2; exit 1; }; sleep 0.1; done
}
"""
#: Ctrl-C, for the last server.
INTERRUPT = "kill -INT $!; wait $! || true; grep -q 'received signal; shutting down' $log\n"


def commands_under(heading):
    section = (ROOT / "README.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    commands = "".join(re.findall(r"^    (.*\n)", section, re.MULTILINE))
    # The Makefile's targets are tested with the installation, because they create an environment.
    commands = re.sub(r"^make (?=member|proxy)", "dualmode ", commands, flags=re.MULTILINE)
    commands = re.sub(r"^make .*\n", "", commands, flags=re.MULTILINE)
    return re.sub(r"^(?=dualmode (member|proxy))", "serve ", commands, flags=re.MULTILINE)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("heading", "before", "output"),
    [
        ("Two modes", "", "hello\nworld\n"),
        ("TLS", INTERRUPT, "OK\n"),
    ],
    ids=["Two modes", "TLS"],
)
def test_the_commands_of_a_section_work_after_the_quick_start(tmp_path, heading, before, output):
    shutil.copytree(ROOT / "conf", tmp_path / "conf")
    script = SET_UP + commands_under("Quick start") + before + commands_under(heading)
    command = ["timeout", "--signal=KILL", "120", *unshare_command(), "bash", "-exc", script]
    result = subprocess.run(command, cwd=tmp_path, env=operators_environment(tmp_path), capture_output=True, text=True)
    assert result.returncode == 0, result.stderr[-3000:]
    assert result.stdout.startswith("OK\nhello\nworld\n")
    assert result.stdout.removeprefix("OK\nhello\nworld\n").endswith(output)
