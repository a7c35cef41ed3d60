"""Every command of etcdctl 3.5.1 and 3.4 runs against both the server under test and etcd.

Most are in scenarios.txt and test_auth.py. This module has those that need more set-up, and checks that none is
missing.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.campaigns.differential.reset import can_change_members, wait_until_ready_for_a_change
from tests.harness.grpc_client import connect
from tests.harness.processes import environment
from tests.harness.server_under_test import IS_MULTI_MEMBER
from tests.harness.servers import DEBIAN_ETCDCTL, ETCDCTL
from tests.harness.waiting import eventually
from tests.system.interop.ctl import CtlRunner, ServerGroup
from tests.system.interop.server_pool import ServerPool, open_pair

pytestmark = pytest.mark.interop

#: Commands that never contact a server.
OFFLINE_COMMANDS = {
    "completion bash": "prints a script",
    "completion fish": "prints a script",
    "completion powershell": "prints a script",
    "completion zsh": "prints a script",
    "migrate": "converts a stopped server's v2 data",
}
#: `check perf` takes a minute, regardless of its flags.
RUNS_SLOW_CHECKS = bool(os.environ.get("INTEROP_SLOW"))
_LEASE = re.compile(r"\b[0-9a-f]{10,16}\b")


@pytest.fixture(scope="module", params=["plain", "etcdctl-3.4"])
def shared_pair(request: pytest.FixtureRequest, server_pool: ServerPool) -> Iterator[ServerGroup]:
    with open_pair(server_pool, request.param) as pair:
        yield pair


@pytest.fixture
def pair(shared_pair: ServerGroup) -> ServerGroup:
    shared_pair.reset()
    return shared_pair


def commands_of(program: Path) -> list[str]:
    """Return the commands that `etcdctl help` lists."""
    result = subprocess.run([program, "help"], capture_output=True, text=True, env=environment() | {"ETCDCTL_API": "3"})
    block = result.stdout.split("COMMANDS:")[1].split("OPTIONS:")[0]
    return [re.split(r"\t|\s{2,}", line.strip())[0] for line in block.splitlines() if line.strip()]


@pytest.mark.parametrize("program", [ETCDCTL, DEBIAN_ETCDCTL], ids=["3.5.1", "3.4"])
def test_every_online_etcdctl_command_appears_in_some_interop_test(program: Path) -> None:
    if not program.exists():
        pytest.skip(f"no {program}: Debian's etcd-client is not installed")
    here = Path(__file__).parent
    text = "\n".join((here / name).read_text() for name in ("scenarios.txt", "test_auth.py", "test_etcdctl.py"))
    text += Path(__file__).read_text()

    def is_tested(command: str) -> bool:
        return re.search(rf"(?:^|[\"'])(?:--user \S+ )?{re.escape(command)}\b", text, re.MULTILINE) is not None

    commands = commands_of(program)
    assert len(commands) > 40
    assert [command for command in commands if command not in OFFLINE_COMMANDS and not is_tested(command)] == []


@pytest.mark.parametrize(
    "command",
    [
        "help",
        "version",
        "defrag",
        "defrag --cluster",
        "move-leader",
        "move-leader 1234",
        "move-leader nonsense",
        "lock l true",
        "lock l echo held",
        "lock l false",
        "elect e",
        "elect",
        "make-mirror",
        "check datascale --load=nonsense",
        "check perf --load=nonsense",
        "snapshot save",
        "snapshot status",
    ],
)
def test_one_shot_commands_match_etcd(pair: ServerGroup, command: str) -> None:
    if IS_MULTI_MEMBER and "--cluster" in command:
        pytest.skip("the output lists all three members")
    etcd, tested = pair.run(command)
    assert tested.code == etcd.code
    assert _LEASE.sub("<lease>", tested.out) == _LEASE.sub("<lease>", etcd.out)
    assert tested.error == etcd.error


@pytest.mark.parametrize(
    "command",
    [
        "member add",
        "member add a",
        "member add a --peer-urls=nonsense",
        "member add a --peer-urls=http://127.0.0.1:9 --learner",
        "member remove 1234",
        "member remove nonsense",
        "member update 1234 --peer-urls=http://127.0.0.1:9",
        "member update 1234",
        "member promote 1234",
    ],
)
def test_member_commands_match_etcd(pair: ServerGroup, command: str) -> None:
    if not all(can_change_members(runner.client) for runner in pair.runners):
        pytest.skip("the server under test does not support membership changes")
    if IS_MULTI_MEMBER and "--learner" in command:
        pytest.skip("the output lists all three members")
    etcd, tested = pair.run(command)
    assert (tested.code, _without_ids(tested.out), tested.error) == (etcd.code, _without_ids(etcd.out), etcd.error)
    if "--learner" in command:
        for runner in pair.runners:
            (learner,) = (member for member in runner.client.MemberList().members if member.isLearner)
            wait_until_ready_for_a_change(runner.client)
            removal = subprocess.run(runner.command(f"member remove {learner.ID:x}"), capture_output=True, check=True)
            assert b"removed" in removal.stdout


def _without_ids(text: str) -> str:
    """Normalize member output, whose IDs and order are server-specific."""
    parts = re.split(r"(ETCD_INITIAL_CLUSTER=)(\".*?\")", _LEASE.sub("<id>", text))
    return "".join(str(sorted(part.strip('"').split(","))) if part.startswith('"') else part for part in parts)


def test_a_lock_is_held_until_the_command_is_signalled(pair: ServerGroup) -> None:
    """The holder prints its key, and a second client waits for the lock."""
    for runner in pair.runners:
        first = runner.start("lock l")
        assert first.stdout is not None
        key = first.stdout.readline()
        assert _LEASE.sub("<lease>", key) == "l/<lease>\n"
        second = runner.start("lock l echo held")
        eventually(lambda: len(runner.client.Range(key=b"l/", range_end=b"l0").kvs) == 2, "the second client waits")  # noqa: B023
        first.send_signal(signal.SIGINT)
        first.communicate(timeout=20)
        out, error = second.communicate(timeout=20)
        assert out == "held\n", error
        assert not runner.client.Range(key=b"l/", range_end=b"l0").kvs


def test_an_observer_sees_the_elected_candidate(pair: ServerGroup) -> None:
    """One client campaigns and another observes."""
    outputs = []
    for runner in pair.runners:
        leader = runner.start("elect e me")
        assert leader.stdout is not None
        lines = [leader.stdout.readline(), leader.stdout.readline()]
        observer = runner.start("elect -l e")
        assert observer.stdout is not None
        lines += [observer.stdout.readline(), observer.stdout.readline()]
        for child in (observer, leader):
            child.send_signal(signal.SIGINT)
            child.communicate(timeout=20)
        outputs.append([_LEASE.sub("<lease>", line) for line in lines])
    assert outputs[1] == outputs[0] == ["e/<lease>\n", "me\n"] * 2


def test_make_mirror_copies_keys_to_another_server(pair: ServerGroup, server_pool: ServerPool) -> None:
    """Existing and new keys appear on the other server under the destination prefix."""
    target = server_pool.etcd(purpose="mirrors")
    initial = {b"k1": b"1", b"k2": b"2"}
    for number, runner in enumerate(pair.runners):
        prefix = f"{runner.program.parent.name}{number}/"
        for key, value in initial.items():
            runner.client.Put(key=key, value=value)
        mirror = runner.start(
            f"make-mirror --prefix k --dest-prefix {prefix} --dest-insecure-transport=true {target.target}"
        )
        try:
            with connect(target) as client:
                end = prefix[:-1].encode() + b"0"

                def mirrored() -> dict[bytes, bytes]:
                    found = client.Range(key=prefix.encode(), range_end=end).kvs  # noqa: B023
                    return {kv.key.removeprefix(prefix.encode()): kv.value for kv in found}  # noqa: B023

                eventually(lambda: len(mirrored()) == 2, "the existing keys are copied")
                runner.client.Put(key=b"k3", value=b"3")
                runner.client.DeleteRange(key=b"k1")
                eventually(lambda: mirrored() == {b"2": b"2", b"3": b"3"}, "the changes are copied")
        finally:
            mirror.kill()
            mirror.communicate()


def test_a_snapshot_can_be_saved_inspected_and_restored(pair: ServerGroup, tmp_path: Path) -> None:
    """etcdctl saves, inspects and restores a snapshot."""
    for number, runner in enumerate(pair.runners):
        runner.client.Put(key=b"a", value=b"1")
        file = tmp_path / f"{number}.db"
        for command in (
            f"snapshot save {file}",
            f"snapshot status {file} -w json",
            f"snapshot restore {file} --data-dir={tmp_path / str(number)}",
        ):
            result = subprocess.run(
                runner.command(command), capture_output=True, text=True, env=environment() | {"ETCDCTL_API": "3"}
            )
            assert result.returncode == 0, result.stderr
        assert (tmp_path / str(number) / "member" / "snap" / "db").exists()


@pytest.mark.full
def test_check_datascale_succeeds(pair: ServerGroup) -> None:
    """The check writes 10,000 keys; the reported memory use is server-specific."""
    results = [_check(runner, "check datascale --load=s --auto-compact=true") for runner in pair.runners]
    assert all("Approximate system memory used" in out for _, out in results), results
    assert [code for code, _ in results] == [0, 0]


@pytest.mark.skipif(not RUNS_SLOW_CHECKS, reason="takes a minute for each server: INTEROP_SLOW=1 runs it")
def test_check_perf_passes(pair: ServerGroup) -> None:
    results = [_check(runner, "check perf --load=s --auto-compact=true") for runner in pair.runners]
    assert all("PASS: Throughput" in out for _, out in results), results


def _check(runner: CtlRunner, command: str) -> tuple[int, str]:
    # `check datascale` reads /metrics from the first endpoint, which some versions require without a scheme.
    result = subprocess.run(
        [str(runner.program), f"--endpoints={runner.server.url}", *shlex.split(command)],
        capture_output=True,
        text=True,
        timeout=120,
        env=environment() | {"ETCDCTL_API": "3"},
    )
    return result.returncode, result.stdout + result.stderr
