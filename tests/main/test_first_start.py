"""What a new user sees first: the help, the first log lines and systemd's status text."""

import json
import re
import shlex
import socket
import subprocess
import sys
from itertools import takewhile

import pytest

import dualmode
from dualmode.main import main
from dualmode.version import __version__
from tests.compiled import IS_COMPILED
from tests.harness.processes import environment, free_port
from tests.harness.servers import DUALMODE


@pytest.mark.parametrize(
    ("topic", "text"),
    [
        ("", "--cluster-hosts"),
        ("backup take", "--keep"),
        ("ctl", "--dial-timeout"),
        ("certs create", "--days"),
        ("cluster", "--dir"),
    ],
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
    assert re.fullmatch(f"listening on {url}, .* `.*dualmode ctl --endpoints {url} put hello world`", others[-1]["msg"])


@pytest.mark.slow
@pytest.mark.parametrize(("options", "hints"), [({}, 1), ({"await_restore": True}, 0)])
def test_the_command_to_try_is_logged_only_while_it_can_work_and_overwrite_nothing(options, hints):
    with dualmode.Member(log_level="info", **options) as member:
        for command in re.findall("try `(.*)`", member.log()):
            subprocess.run(shlex.split(command), check=True, timeout=60)
        member.stop()
        first_log = member.log()
        member.start()
        member.stop()
        assert first_log.count("try `") == hints
        assert "try `" not in member.log().removeprefix(first_log)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 2])
def test_a_member_with_peers_logs_once_that_it_runs_plain(size):
    with dualmode.Cluster(size, log_level="info") as cluster:
        for member in cluster.members:
            member.stop()
            assert member.log().count("running plain Python") == (size > 1 and not IS_COMPILED)
            assert "pure Python" not in member.log()


@pytest.mark.slow
def test_a_member_warns_of_each_package_without_its_c_extension(tmp_path):
    program = "import sys; sys.modules['google_crc32c.cext'] = None; from dualmode.main import console; console()"
    url = f"http://127.0.0.1:{free_port()}"
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls=http://127.0.0.1:0"]
    variables = environment() | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    command = [sys.executable, "-c", program, *flags]
    with subprocess.Popen(command, cwd=tmp_path, env=variables, stderr=subprocess.PIPE, text=True) as member:
        try:
            log = "".join(takewhile(lambda line: "ready to serve" not in line, member.stderr))
        finally:
            member.kill()
    assert re.findall(r"the package (\S+) runs as pure Python", log) == ["protobuf", "google-crc32c"]
