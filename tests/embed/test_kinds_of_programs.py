"""Embedded members and clients in unusual programs: missing modules, patched runtimes and abrupt exits.

Each program is a separate process. `matrix.py` has those that need extra packages.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.embed.programs import ROOT, run_program

pytestmark = pytest.mark.slow

#: A program that puts and gets a key, then prints "used".
PROGRAM = """
import dualmode
with dualmode.Member() as member, member.client() as etcd:
    etcd.put("a", "b")
    assert etcd.get("a").text == "b"
    with etcd.lock("door"), etcd.watch("a", from_revision=1) as events:
        assert events.next(10).text == "b"
print("used")
"""

WITHOUT_PIDFD = """
import os, signal
vars(os).pop("pidfd_open", None)
vars(signal).pop("pidfd_send_signal", None)
"""

MANY_OPEN_FILES = """
import resource
_, most = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 4096), most))
held = [open("/dev/null") for _ in range(1100)]
"""


@pytest.mark.parametrize("prelude", [WITHOUT_PIDFD, MANY_OPEN_FILES], ids=["without pidfd", "a thousand files"])
def test_embedding_works_without_pidfd_and_with_over_1024_open_files(prelude: str, tmp_path: Path) -> None:
    """`PROGRAM` starts a member, uses a key, a lock and a watch, and prints "used"."""
    assert run_program(prelude + PROGRAM, tmp_path) == ["used"]


def test_a_member_without_pidfd_is_started_stopped_and_killed(tmp_path: Path) -> None:
    program = """
import dualmode
member = dualmode.Member().start()
first = member.pid
member.stop()
assert not member.is_running
member.start()
assert member.pid != first
member.kill()
assert member.wait(10)
member.close()
print("ended")
"""
    assert run_program(WITHOUT_PIDFD + program, tmp_path) == ["ended"]


@pytest.mark.full
@pytest.mark.parametrize("flags", [["-O"], ["-OO"], ["-W", "error", "-X", "dev"]], ids=" ".join)
def test_embedding_works_with_interpreter_flags(flags: list[str], tmp_path: Path) -> None:
    """`PROGRAM` starts and uses a member, then prints "used". Its asserts are rewritten because -O removes them."""
    assert run_program(PROGRAM.replace("assert ", "_ = "), tmp_path, *flags) == ["used"]


@pytest.mark.full
@pytest.mark.parametrize("exit_statement", ["sys.exit()", "os._exit(0)", "raise KeyboardInterrupt"])
def test_a_forked_child_does_not_close_its_parents_resources(exit_statement: str, tmp_path: Path) -> None:
    program = f"""
import os, sys
import dualmode
with dualmode.Cluster(1) as cluster, dualmode.Member() as member, member.client() as etcd:
    with etcd.lock("door"), etcd.lease(10) as lease, etcd.campaign("lead", "me"):
        etcd.put("a", "b", lease=lease)
        with etcd.watch("a") as events:
            child = os.fork()
            if child == 0:
                assert etcd.get("a").text == "b"
                sys.stderr = open(os.devnull, "w")
                {exit_statement}
            os.waitpid(child, 0)
            assert member.is_running and cluster.leader.is_running
            assert (etcd.get("a").text, etcd.count("door/"), etcd.leader("lead").text) == ("b", 1, "me")
            etcd.put("a", "c", lease=lease)
            assert events.next(10).text == "c"
    print("all there")
"""
    # Python 3.12 and later warn any program that forks while it has threads.
    assert run_program(program, tmp_path, "-W", "ignore:This process:DeprecationWarning") == ["all there"]


def test_a_forked_child_cannot_stop_a_member(tmp_path: Path) -> None:
    program = """
import os
import dualmode
with dualmode.Member() as member:
    child = os.fork()
    if child == 0:
        try:
            member.kill()
        except RuntimeError as error:
            os._exit(7 if "forked" in str(error) else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert member.is_running
    print("still running")
"""
    assert run_program(program, tmp_path) == ["still running"]


@pytest.mark.full
def test_forked_pool_workers_can_use_the_parents_client_and_start_their_own_members(tmp_path: Path) -> None:
    program = """
import multiprocessing
import dualmode

def put(number):
    etcd.put(f"from/{number}", "x")
    with dualmode.Member() as own, own.client() as other:
        return other.count("")

with dualmode.Member() as member, member.client() as etcd:
    etcd.put("a", "b")
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.map(put, range(4)) == [0] * 4
    assert etcd.count("from/") == 4
    print("done")
"""
    assert run_program(program, tmp_path) == ["done"]


def test_embedding_works_on_a_read_only_system_with_a_tiny_temporary_directory(tmp_path: Path) -> None:
    """The file system is read-only, except for 8 MiB of temporary files."""
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "disk").mkdir()
    script = f"""
mount -t tmpfs -o size=8m tmpfs {tmp_path}/disk &&
for place in / {ROOT}; do mount --bind $place $place && mount -o remount,ro,bind $place || exit 77; done
exec env TMPDIR={tmp_path}/disk HOME=/none PYTHONPATH={ROOT} {sys.executable} {tmp_path}/program.py
"""
    command = ["unshare", "--mount", "sh", "-c", script]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    if result.returncode == 77 or "unshare" in result.stderr:
        pytest.skip(f"mounting is not permitted here: {result.stderr.strip()}")
    assert (result.stdout, result.stderr) == ("used\n", "")


def test_an_interrupted_program_leaves_no_process(tmp_path: Path) -> None:
    program = """
import os, signal
import dualmode
with dualmode.Member() as member:
    print(member.pid, flush=True)
    os.kill(os.getpid(), signal.SIGINT)
"""
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert "KeyboardInterrupt" in result.stderr
    assert not Path("/proc", result.stdout.strip()).exists()
