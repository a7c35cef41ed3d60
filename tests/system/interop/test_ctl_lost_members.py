"""Long-running commands survive a killed member, by failing over or by waiting for its restart."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

import dualmode
from tests.harness.cluster import Cluster
from tests.harness.waiting import eventually
from tests.system.interop.shell import SCRIPT_TIMEOUT_SECONDS, Shell

pytestmark = pytest.mark.interop

Start = Callable[[str], subprocess.Popen[str]]


def read_line(child: subprocess.Popen[str]) -> str:
    assert child.stdout is not None
    return child.stdout.readline().rstrip("\n")


class Watch:
    """A watch, which must not miss or repeat an event."""

    def __init__(self, start: Start, etcd: dualmode.Client) -> None:
        revision = etcd.put("watched", "0").revision
        self.command = start(f"exec etcdctl watch watched --rev={revision}")
        assert [read_line(self.command) for _ in range(3)] == ["PUT", "watched", "0"]

    def assert_still_works(self, etcd: dualmode.Client) -> None:
        for value in ("1", "2"):
            etcd.put("watched", value)
            assert [read_line(self.command) for _ in range(3)] == ["PUT", "watched", value]


class KeepAlive:
    """A keep-alive, which must keep its lease from expiring."""

    def __init__(self, start: Start, etcd: dualmode.Client) -> None:
        self.command = start("exec etcdctl lease keep-alive $(etcdctl lease grant 6 | cut -d ' ' -f 2)")
        self.renewal_line = read_line(self.command)
        assert "keepalived with TTL(6)" in self.renewal_line

    def assert_still_works(self, etcd: dualmode.Client) -> None:
        for _ in range(4):  # longer than the lease's TTL
            assert read_line(self.command) == self.renewal_line


class Lock:
    """A lock, which must be held until its command exits."""

    def __init__(self, start: Start, etcd: dualmode.Client) -> None:
        self.command = start("exec etcdctl lock --ttl=10 mutex -- sh -c 'echo mine; read word; echo $word'")
        assert read_line(self.command) == "mine"
        self.waiter = start("exec etcdctl lock mutex -- echo next")
        eventually(lambda: len(etcd.get_prefix("mutex/")) == 2, "the second client waits")

    def assert_still_works(self, etcd: dualmode.Client) -> None:
        assert self.command.stdin is not None
        assert self.waiter.poll() is None
        self.command.stdin.write("still mine\n")
        self.command.stdin.close()
        assert read_line(self.command) == "still mine"
        assert self.command.wait(SCRIPT_TIMEOUT_SECONDS) == 0
        assert read_line(self.waiter) == "next"


class Election:
    """An election, in which the leader must stay elected and an observer must see its successor."""

    def __init__(self, start: Start, etcd: dualmode.Client) -> None:
        self.command = start("exec etcdctl elect head first")
        assert read_line(self.command).startswith("head/")
        assert read_line(self.command) == "first"
        self.observer = start("exec etcdctl elect -l head")
        assert [read_line(self.observer) for _ in range(2)][1] == "first"

    def assert_still_works(self, etcd: dualmode.Client) -> None:
        assert self.command.poll() is None
        assert [kv.value for kv in etcd.get_prefix("head/")] == [b"first"]
        self.command.send_signal(signal.SIGINT)
        self.command.wait(SCRIPT_TIMEOUT_SECONDS)
        with etcd.campaign("head", "second"):
            assert [read_line(self.observer) for _ in range(2)][1] == "second"


class MakeMirror:
    """A mirror, which must copy new keys and deletions."""

    def __init__(self, start: Start, etcd: dualmode.Client) -> None:
        etcd.put("from/a", "1")
        self.command = start("exec etcdctl make-mirror --prefix from/ --dest-prefix to/ $ETCDCTL_ENDPOINTS")
        eventually(lambda: etcd.get("to/a") is not None, "the existing key is copied")

    def assert_still_works(self, etcd: dualmode.Client) -> None:
        etcd.put("from/b", "2")
        etcd.delete("from/a")
        eventually(lambda: [kv.key for kv in etcd.get_prefix("to/")] == [b"to/b"], "the changes are copied")


def accepts_writes(etcd: dualmode.Client) -> bool:
    """Return whether writes succeed. A write sent to a lost leader fails with an unknown outcome."""
    try:
        etcd.put("ready", "")
    except dualmode.EtcdError:
        return False
    return True


@pytest.mark.full
@pytest.mark.parametrize("others", [(), ("b", "c")], ids=["restart", "failover"])
def test_long_running_commands_survive_a_killed_member(others: tuple[str, ...], tmp_path: Path) -> None:
    """`watch`, `lease keep-alive`, `lock`, `elect` and `make-mirror` continue on another member or after a restart."""
    with Cluster(tmp_path) as cluster:
        cluster.start_new(dict.fromkeys(("a", *others), "dualmode"))
        targets = [member.target for member in cluster.members.values()]
        with Shell(tmp_path / "shell", ",".join(targets)) as shell, dualmode.Client(*targets) as etcd:
            running = [kind(shell.start, etcd) for kind in (Watch, KeepAlive, Lock, Election, MakeMirror)]
            cluster.kill("a")
            if not others:
                cluster.restart("a")
            eventually(lambda: accepts_writes(etcd), "there is a leader again")
            for command in running:
                command.assert_still_works(etcd)
