"""`dualmode ctl` prints the same as etcdctl, for the commands that test_etcdctl.py does not compare."""

from __future__ import annotations

import re
import shlex
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from dualmode.ctl.etcdctl import CTL
from tests.harness.servers import DEBIAN_ETCDCTL, ETCDCTL
from tests.harness.waiting import eventually
from tests.system.interop.ctl import CtlRunner, InProcessRunner, Output, ServerGroup, server_group_of
from tests.system.interop.etcd_help import missing_commands_and_flags
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop

#: Additions in etcdctl 3.5.30 compared with 3.5.1.
NEWER_FLAGS = {
    ("completion", "bash"): {"no-descriptions"},
    ("completion", "fish"): {"no-descriptions"},
    ("completion", "zsh"): {"no-descriptions"},
    ("del",): {"range"},
    ("snapshot", "restore"): {"bump-revision", "initial-memory-map-size", "mark-compacted"},
}
UNSUPPORTED = {
    "completion powershell": "PowerShell is not supported",
    "migrate": "etcdctl 3.4 converts v2 data, which dualmode does not store",
}


@pytest.mark.parametrize("program", [ETCDCTL, DEBIAN_ETCDCTL], ids=["3.5", "3.4"])
def test_every_command_and_flag_of_etcdctl_is_supported(program: Path) -> None:
    if not program.exists():
        pytest.skip(f"no {program}: Debian's etcd-client is not installed")
    assert [name for name in missing_commands_and_flags(CTL, program, NEWER_FLAGS) if name not in UNSUPPORTED] == []


@pytest.fixture(scope="module")
def shared_pair(server_pool: ServerPool, dualmode_ctl: CtlRunner) -> Iterator[ServerGroup]:
    group = server_group_of(ETCDCTL, etcd=server_pool.etcd())
    yield ServerGroup(*group.runners, dualmode_ctl)
    group.close()


@pytest.fixture
def pair(shared_pair: ServerGroup) -> ServerGroup:
    shared_pair.reset()
    return shared_pair


#: One command for each response type.
COMMANDS_BY_TOPIC = {
    "keys": (
        "put a 1",
        "put a 2 --prev-kv",
        "get a",
        "get --prefix a --hex",
        "get none",
        "del a --prev-kv",
        "get --prefix ''",
    ),
    "leases": (
        "lease grant 1000",
        "put l 1 --lease={lease0}",
        "lease list",
        "lease timetolive {lease0} --keys",
        "lease keep-alive --once {lease0}",
        "lease keep-alive 1234",
        "lease revoke {lease0}",
        "lease timetolive {lease0}",
    ),
    # etcd 3.5.1 can drop a change that directly follows another, so a write separates them.
    "members": ("member list", "member update 1234 --peer-urls=http://127.0.0.1:9", "del none", "member remove 1234"),
    "endpoints": ("endpoint health", "endpoint status", "endpoint hashkv", "alarm list", "defrag", "compaction 1"),
    "accounts": (
        "user list",
        "role list",
        "user add u:p",
        "role add r",
        "role grant-permission r readwrite a b",
        "role grant-permission r read c --prefix",
        "role grant-permission r write '' --prefix",
        "role grant-permission r write k --from-key",
        "role grant-permission r write one",
        "role get r",
        "user grant-role u r",
        "user get u",
        "user get u --detail",
        "user list",
        "role list",
        "auth status",
        "user revoke-role u r",
        "role revoke-permission r c --prefix",
        "role revoke-permission r one",
        "user passwd u --interactive=false",
        "user delete u",
        "role delete r",
    ),
}


@pytest.mark.parametrize("output_format", ["simple", "json", "fields", "table"])
@pytest.mark.parametrize("kind", COMMANDS_BY_TOPIC)
def test_output_matches_etcdctl_in_each_format(pair: ServerGroup, kind: str, output_format: str) -> None:
    for command in COMMANDS_BY_TOPIC[kind]:
        expected, tested = pair.run(f"{command} -w {output_format}", "q\n")
        assert tested == expected, command


def test_protobuf_output_matches_etcdctl(pair: ServerGroup, dualmode_ctl: InProcessRunner) -> None:
    """Both programs query the same server, because the output contains its IDs."""
    etcdctl = CtlRunner(ETCDCTL, dualmode_ctl.server, dualmode_ctl.client, ids=dualmode_ctl.ids)
    for command in ("put a 1", "role add r", "role grant-permission r read a", "lease grant 100", "user add u:p"):
        assert dualmode_ctl.run(command).code == 0
    reads = (
        "get a",
        "get --prefix a --keys-only",
        "member list",
        "alarm list",
        "role get r",
        "user list",
        "lease list",
    )
    for command in reads:
        assert dualmode_ctl.run(f"{command} -w protobuf") == etcdctl.begin(f"{command} -w protobuf")(), command


def test_lock_runs_a_command_and_releases_the_lock(pair: ServerGroup) -> None:
    """`pair` runs etcdctl and `dualmode ctl`. Both pass on the command's output and exit status."""
    command = "lock l -- sh -c 'test $ETCD_LOCK_REV -gt 1 && echo held && exit 3'"
    expected, tested = (runner.finish(runner.start(command), None) for runner in pair.runners)
    assert tested == expected
    assert (tested.code, tested.out) == (3, "held\n")
    for runner in pair.runners:
        assert not runner.client.Range(key=b"l/", range_end=b"l0").kvs


def test_elect_resigns_on_exit(pair: ServerGroup) -> None:
    outputs = []
    for runner in pair.runners:
        leader = runner.start("elect e me")
        assert leader.stdout is not None
        outputs.append([re.sub("[0-9a-f]{10,}", "<lease>", leader.stdout.readline()), leader.stdout.readline()])
        leader.send_signal(signal.SIGINT)
        leader.communicate(timeout=20)
        assert not runner.client.Range(key=b"e/", range_end=b"e0").kvs
    assert outputs[0] == outputs[1] == ["e/<lease>\n", "me\n"]


def test_edit_writes_the_value_or_keeps_the_draft_on_conflict(
    pair: ServerGroup, dualmode_ctl: InProcessRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """If the key changes during editing, the edited text is kept in a file."""
    dualmode_ctl.client.Put(key=b"a.txt", value=b"old")
    monkeypatch.setenv("EDITOR", "sh -c 'printf new > $0'")
    monkeypatch.delenv("VISUAL", raising=False)
    assert dualmode_ctl.run("edit a.txt") == Output(0, "OK\n", "")
    assert dualmode_ctl.client.Range(key=b"a.txt").kvs[0].value == b"new"
    etcdctl = CtlRunner(ETCDCTL, dualmode_ctl.server, dualmode_ctl.client)
    editor = tmp_path / "editor"  # another client writes during editing
    editor.write_text(f"#!/bin/sh\n{shlex.join(etcdctl.command('put a.txt concurrent'))}\nprintf mine > $1\n")
    editor.chmod(0o755)
    monkeypatch.setenv("EDITOR", str(editor))
    refused = dualmode_ctl.run("edit a.txt")
    assert refused.code == 1
    assert dualmode_ctl.client.Range(key=b"a.txt").kvs[0].value == b"concurrent"
    draft = Path(refused.error.split("Your text is in ")[1].strip())
    assert draft.read_text() == "mine"
    draft.unlink()


def test_make_mirror_copies_existing_and_new_keys(pair: ServerGroup) -> None:
    """The mirror runs from one server to the other."""
    source, target = pair.runners[1], pair.runners[0]
    source.client.Put(key=b"k1", value=b"1")
    mirror = source.start(f"make-mirror --prefix k --dest-prefix m {target.server.target}")
    try:
        eventually(lambda: target.client.Range(key=b"m1").count == 1, "the existing key is copied")
        source.client.Put(key=b"k2", value=b"2")
        source.client.DeleteRange(key=b"k1")
        eventually(
            lambda: [kv.key for kv in target.client.Range(key=b"m", range_end=b"n").kvs] == [b"m2"],
            "the changes are copied",
        )
    finally:
        mirror.kill()
        mirror.communicate()


def test_make_mirror_copies_more_than_fits_in_one_request(pair: ServerGroup) -> None:
    """This also works from revision 1, which is no longer in the history."""
    source, target = pair.runners[1], pair.runners[0]
    values = {b"large/%02d" % number: bytes([number]) * 200_000 for number in range(16)}
    for key, value in values.items():
        revision = source.client.Put(key=key, value=value).header.revision
    source.client.Compact(revision=revision)
    mirror = source.start(f"make-mirror --rev 1 --prefix large/ {target.server.target}")
    try:
        eventually(
            lambda: target.client.Range(key=b"large/", range_end=b"large0", count_only=True).count == len(values),
            "all keys are copied",
        )
        found = target.client.Range(key=b"large/", range_end=b"large0").kvs
        assert {kv.key: kv.value for kv in found} == values
    finally:
        mirror.kill()
        mirror.communicate()
