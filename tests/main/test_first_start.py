"""What a new user sees first: the help, the first log lines and systemd's status text."""

import json
import socket
import subprocess

import pytest

from dualmode.main import main
from dualmode.version import __version__
from tests.harness.processes import environment, free_port
from tests.harness.servers import DUALMODE


@pytest.mark.parametrize(
    ("topic", "text"),
    [("", "--cluster-hosts"), ("backup take", "--keep"), ("ctl", "--dial-timeout"), ("certs create", "--days")],
)
def test_help_shows_the_named_command(capsys, topic, text):
    assert main(["help", *topic.split()], {}) == 0
    assert text in capsys.readouterr().out


@pytest.mark.slow
def test_a_start_names_the_release_and_reports_its_state_to_systemd(tmp_path):
    url, address = f"http://127.0.0.1:{free_port()}", str(tmp_path / "n")
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls=http://127.0.0.1:0"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address)
        systemd.settimeout(60)
        variables = environment() | {"NOTIFY_SOCKET": address}
        member = subprocess.Popen([*DUALMODE, "member", *flags], cwd=tmp_path, env=variables, stderr=subprocess.PIPE)
        try:
            while systemd.recv(4096) != b"STATUS=leader":
                pass
        finally:
            member.kill()
    first, *others = map(json.loads, member.communicate()[1].splitlines())
    assert first["msg"] == f"starting dualmode {__version__}"
    assert (first["data_dir"], first["status_page"]) == (str(tmp_path / "default.etcd"), f"{url}/")
    assert sum(line["logger"] == "raft" for line in others) == 3
