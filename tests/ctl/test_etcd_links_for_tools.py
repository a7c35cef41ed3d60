"""The linked commands do what pifpaf relies on: its command lines, the log line that it waits for, and its check."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from dualmode.main import main
from tests.harness.processes import free_port


def etcd_commands(directory: Path, size: int) -> dict[str, list[str]]:
    """Return the command line of each member by its client URL. A single member gets no name and no cluster."""
    urls = [(f"http://localhost:{free_port()}", f"http://localhost:{free_port()}") for _ in range(size)]
    cluster = ",".join(f"m{number}={peer}" for number, (_, peer) in enumerate(urls))
    commands = {}
    for number, (client, peer) in enumerate(urls):
        (directory / str(number)).mkdir()
        line = f"etcd --listen-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}"
        if size > 1:
            line += f" --name m{number} --initial-advertise-peer-urls {peer} --initial-cluster {cluster}"
            line += " --initial-cluster-token token --initial-cluster-state new"
        commands[client] = [*line.split(), "--data-dir", str(directory / str(number))]
    return commands


@pytest.mark.full
@pytest.mark.parametrize("size", [1, 3])
def test_the_linked_etcd_commands_can_be_started_checked_and_stopped_as_pifpaf_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    assert main(["link-etcd", f"--dir={tmp_path / 'bin'}"], {}) == 0
    commands = etcd_commands(tmp_path, size)
    with ExitStack() as stack:
        members = []
        for command in commands.values():
            member = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            members.append(stack.enter_context(member))
            stack.callback(member.kill)
        for member in members:
            assert any("ready to serve client requests" in line for line in member.stdout)
        environment = os.environ | {"ETCDCTL_ENDPOINTS": ",".join(commands), "ETCDCTL_API": "3"}
        subprocess.run(["etcdctl", "endpoint", "health"], env=environment, check=True, timeout=60)
        for member in members:
            member.terminate()
        for member in members:
            member.communicate(timeout=60)
        assert [member.returncode for member in members] == [0] * size
