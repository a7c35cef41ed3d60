"""A member gets the program's present state, as a subprocess would, and not the state at its first member."""

import os
import re
import subprocess
import sys

import pytest

import dualmode
from tests.harness.servers import make_certificates

#: Starts a first member, changes its own state, and prints that state and a second member's.
PROGRAM = """
import os, resource, signal, sys, time, dualmode
{before}
dualmode.Member().start().close()
{change}
with dualmode.Member() as member:
    for pid in (os.getpid(), member.pid):
        print(repr(open(f"/proc/{{pid}}/status").read() + open(f"/proc/{{pid}}/limits").read()
                   + f"Nice: {{os.getpriority(os.PRIO_PROCESS, pid)}}"))
    member.stop()
"""


@pytest.mark.slow
def test_relative_paths_are_those_of_the_directory_in_which_the_member_was_created(tmp_path, monkeypatch):
    members = {}
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        members[name] = dualmode.Member(data_dir="data", auto_tls=True).start()
        with members[name].client() as etcd:
            assert etcd.put_if_missing("owner", name)
    for name, member in members.items():
        member.kill()
        with member, member.client() as etcd:
            assert etcd.get("owner").text == name
        assert (tmp_path / name / "data" / "member").is_dir()


@pytest.mark.slow
def test_clients_find_relative_certificates_from_another_directory(tmp_path, monkeypatch):
    files = make_certificates(tmp_path)
    monkeypatch.chdir(tmp_path)
    paths = {"cert_file": files.server_certificate, "key_file": files.server_key, "trusted_ca_file": files.authority}
    member = dualmode.Member(**{option: os.path.relpath(path) for option, path in paths.items()})
    monkeypatch.chdir("/")
    with member, member.client() as etcd:
        assert etcd.count("") == 0


@pytest.mark.slow
def test_only_relative_paths_need_the_directory_to_exist(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    temporary, relative = dualmode.Member(), dualmode.Member(data_dir="data")
    tmp_path.rmdir()
    for member in (temporary, dualmode.Member()):
        with member, member.client() as etcd:
            assert etcd.count("") == 0
    with pytest.raises(dualmode.StartError, match="No such file or directory"), relative:
        pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "change", "line"),
    [
        ("os.umask(0o022)", "os.umask(0o077)", "Umask"),
        ("", "os.nice(1)", "Nice"),
        ("", "os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])", "Cpus_allowed_list"),
        ("", "resource.setrlimit(resource.RLIMIT_FSIZE, (2**32, 2**33))", "Max file size"),
        ("signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGCHLD])", "", "Umask"),
        pytest.param("", "os.setgid(1234)", "Gid", marks=pytest.mark.skipif(os.geteuid() != 0, reason="needs root")),
    ],
    ids=["umask", "priority", "processors", "limits", "blocked signals do not keep it from stopping", "identity"],
)
def test_a_later_member_has_the_programs_present_state(before, change, line):
    command = [sys.executable, "-c", PROGRAM.format(before=before, change=change)]
    output = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout
    program, member = re.findall(rf"{line}.*?(?:\\n|'$)", output, re.MULTILINE)
    assert member == program


def test_a_later_member_logs_in_the_programs_present_time_zone(monkeypatch):
    dualmode.Member().start().close()
    monkeypatch.setenv("TZ", "XXX-5:45")
    with dualmode.Member(log_level="info") as member:
        assert re.search(r"\+05:?45", member.log())
