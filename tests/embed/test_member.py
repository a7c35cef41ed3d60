"""An embedded member: its life cycle, its options and its cleanup."""

from __future__ import annotations

import gc
import os
import pickle
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dualmode
from dualmode.embed.arguments import flags_of, source
from dualmode.embed.launcher import LAUNCHER
from dualmode.embed.member import wait_until
from dualmode.embed.ports import Port
from tests.embed.programs import ROOT

#: A program that starts a member, prints its location and waits to be killed.
PROGRAM = """
import sys, dualmode
member = dualmode.Member().start()
print(member.pid, member._plan.directory, flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_data_survives_a_stop_and_a_kill(tmp_path: Path) -> None:
    with dualmode.Member(data_dir=tmp_path / "data") as member, member.client() as etcd:
        etcd.put("hello", "world")
        member.stop()
        assert not member.is_running
        member.start()
        found = etcd.get("hello")
        assert found is not None
        assert found.text == "world"
        member.kill()
        member.start()
        assert etcd.get("hello") == found
    assert not member.is_running
    assert (tmp_path / "data" / "member").is_dir()


@pytest.mark.slow
def test_clients_do_not_delay_a_stop_and_survive_a_restart(tmp_path: Path) -> None:
    with dualmode.Member(data_dir=tmp_path / "data") as member, member.client() as etcd, etcd.watch("a") as events:
        etcd.put("a", "1")
        assert any(etcd._inner.cluster.link._idle.values())
        member.stop()
        assert not any(etcd._inner.cluster.link._idle.values())  # an idle connection would have delayed the shutdown
        member.start()
        etcd.put("a", "2")
        assert [event.text for event in (events.next(30), events.next(30)) if event is not None] == ["1", "2"]


@pytest.mark.slow
def test_a_temporary_member_leaves_no_files() -> None:
    member = dualmode.Member()
    directory = member._plan.directory
    with member:
        assert Path(directory).is_dir()
    assert not Path(directory).exists()


def test_a_stray_signal_does_not_empty_a_temporary_member_silently() -> None:
    with dualmode.Member() as member:
        os.kill(member.pid, signal.SIGUSR1)
        wait_until(lambda: not member.is_running, 10, "the member exits")


def test_a_closed_member_cannot_restart_and_does_not_touch_reused_file_descriptors(tmp_path: Path) -> None:
    member = dualmode.Member()
    with member:
        pass
    files = [(tmp_path / str(number)).open("w") for number in range(8)]  # reuse its descriptors
    for start in (member.start, member.__enter__):
        with pytest.raises(RuntimeError, match="create a new one"):
            start()
    member.close()
    for file in files:
        with file:
            file.write("ours")
    assert {file.read_text() for file in tmp_path.iterdir()} == {"ours"}


def test_keyword_options_are_generated_from_the_flags_and_convert_back_to_them() -> None:
    """The checked-in options.py must equal the generator's output, `source()`."""
    assert Path(sys.modules[dualmode.Member.__module__].__file__ or "").with_name("options.py").read_text() == source()
    options = {"pre_vote": False, "raft_read_timeout": 1.5, "cors": ["a", "b"], "initial_cluster": {"m": "http://h:1"}}
    assert flags_of(options) == [
        "--pre-vote=false",
        "--raft-read-timeout=1.500000s",
        "--cors=a,b",
        "--initial-cluster=m=http://h:1",
    ]
    with pytest.raises(TypeError, match="no option 'nonsense'"):
        dualmode.Member(nonsense=1)  # type: ignore[call-arg]


def test_a_failed_start_reports_the_cause() -> None:
    with pytest.raises(dualmode.StartError, match="--quota-backend-bytes"):
        dualmode.Member(quota_backend_bytes="much").start()  # type: ignore[arg-type]


@pytest.mark.slow
@pytest.mark.parametrize("signal_before", [signal.SIGCONT, signal.SIGSTOP, signal.SIGKILL])
def test_killing_the_host_program_removes_the_members_process_and_directory(signal_before: int, tmp_path: Path) -> None:
    """The member is running, frozen or already dead when its host is killed."""
    (tmp_path / "trio.py").write_text("raise ImportError('members must not import from the working directory')")
    program = subprocess.Popen(
        [sys.executable, "-P", "-c", PROGRAM], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert program.stdout is not None
    pid, directory = program.stdout.readline().split()
    os.kill(int(pid), signal_before)
    program.kill()
    program.communicate()
    wait_until(
        lambda: not Path(directory).exists() and not Path(f"{directory}.gone").exists(), 30, "the directory is removed"
    )
    wait_until(lambda: not _is_running(int(pid)), 30, "the member exits")


def _is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def test_cleanup_in_a_forked_child_does_not_stop_the_member() -> None:
    """`_finalizer` is the cleanup that runs when a member is garbage collected or the interpreter exits."""
    with dualmode.Member() as member, member.client() as etcd:
        etcd.put("a", "1")
        child = os.fork()
        if child == 0:
            member._finalizer()
            found = etcd.get("a")
            os._exit(0 if found is not None and found.text == "1" else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        time.sleep(0)
        assert etcd.get("a") is not None


@pytest.mark.parametrize("size", [0, -1])
def test_a_cluster_without_members_is_refused(size: int) -> None:
    with pytest.raises(ValueError, match="at least one member"):
        dualmode.Cluster(size)


def test_a_full_member_keeps_its_alarm_until_disarmed() -> None:
    with dualmode.Member(quota_backend_bytes=1024 * 1024) as member, member.client() as etcd:
        for number in range(5):
            etcd.put(f"{number}", b"x" * 200_000)
        with pytest.raises(dualmode.EtcdError, match="database space exceeded"):
            etcd.put("one more", b"x" * 200_000)
        raised = [dualmode.Alarm(etcd.status().member_id, "NOSPACE")]
        assert etcd.alarms() == raised
        etcd.delete_prefix("")
        assert etcd.disarm() == raised
        assert etcd.alarms() == []


def test_a_port_in_use_by_another_member_is_refused() -> None:
    with dualmode.Member(listen_client_urls="http://127.0.0.1:0") as member, member.client() as etcd:
        etcd.put("a", "b")  # on its randomly chosen port
        with pytest.raises(dualmode.StartError, match="address is already in use"):
            dualmode.Member(listen_client_urls=member.url).start()
        member.stop()
        with dualmode.Member(listen_client_urls=member.url) as other, other.client() as other_client:
            assert other_client.count("") == 0


@pytest.mark.slow
def test_an_interrupted_start_does_not_affect_the_next_one() -> None:
    """`LAUNCHER` is the helper process that starts members. Its late reply must not be taken for another member's."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    member = dualmode.Member()
    assert LAUNCHER._process is not None
    LAUNCHER._process.send_signal(signal.SIGSTOP)  # it handles the request only after it resumes
    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.3)
        with pytest.raises(KeyboardInterrupt):
            member.start()
    finally:
        signal.signal(signal.SIGALRM, before)
        LAUNCHER._process.send_signal(signal.SIGCONT)
    with member, dualmode.Member() as other, other.client(timeout=2) as etcd:
        etcd.put("a", "b")
        other.kill()
        with pytest.raises(dualmode.EtcdError):
            etcd.put("a", "b")


@pytest.mark.slow
def test_a_dependency_that_fails_to_import_is_named_in_the_start_error(tmp_path: Path) -> None:
    (tmp_path / "structlog.py").write_text("raise ImportError('not for this Python')")
    environment = {**os.environ, "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
    command = [sys.executable, "-c", "import dualmode; dualmode.Member().start()"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    assert result.stderr.splitlines()[-1].endswith("this Python cannot run members: ImportError: not for this Python")


@pytest.mark.slow
def test_name_and_url_come_from_the_configuration_file(tmp_path: Path) -> None:
    ports = [Port() for _ in range(2)]
    clients, peers = ports[0].url("https"), ports[1].url()
    (tmp_path / "member.yml").write_text(
        f"""
name: from-file
data-dir: {tmp_path}/data
listen-client-urls: {clients}
advertise-client-urls: {clients}
listen-peer-urls: {peers}
initial-advertise-peer-urls: {peers}
initial-cluster: from-file={peers}
client-transport-security:
  auto-tls: true
"""
    )
    with dualmode.Member(config_file=tmp_path / "member.yml") as member, member.client() as etcd:
        assert (member.name, member.url) == ("from-file", clients)
        assert [listed.name for listed in etcd.members()] == ["from-file"]
    for port in ports:
        port.release()


@pytest.mark.slow
def test_concurrent_starts_launch_one_process() -> None:
    with dualmode.Member() as member, ThreadPoolExecutor(4) as threads:
        for _ in range(3):
            member.kill()
            assert set(threads.map(lambda _: member.start().pid, range(4))) == {member.pid}


def test_the_log_is_available_after_close() -> None:
    member = dualmode.Member(log_level="info")
    with member:
        pass
    assert "ready to serve client requests" in member.log()


def test_passing_a_member_or_cluster_to_another_process_is_refused() -> None:
    cluster = dualmode.Cluster(1)
    with pytest.raises(TypeError, match="pass its endpoints"):
        pickle.dumps(cluster)
    with pytest.raises(TypeError, match="pass its url"):
        pickle.dumps(cluster.members[0])
    cluster.close()


def test_a_client_keeps_its_member_alive():
    """Only the client refers to the member, which would be stopped if it were garbage collected."""
    with dualmode.Member().start().client() as etcd:
        gc.collect()
        etcd.put("a", "b")
        assert etcd.get("a").text == "b"


def test_host_and_port_are_those_of_the_url():
    member = dualmode.Member()
    assert member.url == f"http://{member.host}:{member.port}"
    member = dualmode.Member(advertise_client_urls="http://[::1]:2379")
    assert (member.host, member.port) == ("::1", 2379)
    with pytest.raises(ValueError, match="no host or port"):
        _ = dualmode.Member(listen_client_urls="unix://socket").port
