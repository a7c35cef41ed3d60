"""What the backup commands and `--restore-from` do when a real cluster is wiped, restored, isolated or corrupt."""

from __future__ import annotations

import errno
import os
import re
import resource
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from dualmode.backups.format.names import SourceHealth, backup_name
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.relations import Origin
from dualmode.backups.recording.currency import Currency, CurrencyCheck
from dualmode.backups.recording.source import Source
from dualmode.ctl.backup.snapshot_save import save
from tests.backups.commands import run_backup
from tests.backups.listing import list_backups, newest_backup
from tests.campaigns.runbooks.page import ROOT, moved, operators_environment, own_address
from tests.harness.grpc_client import Client
from tests.harness.processes import free_port

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("immediate_pruning")]


def names_in(directory):
    return [backup.name for backup in list_backups(Directory(directory))]


def take(member, directory, *flags):
    return run_backup("take", directory, "--keep", "1h", "--endpoints", member.url, *flags)


def put(member, **pairs):
    with member.client() as etcd:
        for key, value in pairs.items():
            etcd.put(key, value)


def connect(member):
    return Client(member.url.removeprefix("http://"), None)


def raise_alarm(member, member_id, alarm=pb.CORRUPT):
    with connect(member) as client:
        client.Alarm(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=alarm)


def unattended(directory, **options):
    url = f"http://127.0.0.1:{free_port()}"
    return dualmode.Member(
        listen_peer_urls=url,
        initial_advertise_peer_urls=url,
        cluster_hosts=url.removeprefix("http://"),
        cluster_size=1,
        cluster_allow_insecure_peers=True,
        cluster_forbid_empty=True,
        restore_from=str(directory),
        **options,
    )


@pytest.mark.parametrize("writes", [0, 5], ids=["empty", "overtaken"])
def test_a_wiped_cluster_replaces_no_backup_until_its_history_is_accepted(tmp_path, capsys, writes):
    directory = tmp_path / "b"
    with dualmode.Member() as lost:
        put(lost, a="1", b="2")
        assert take(lost, directory) == 0
    (good,) = names_in(directory)
    success = (directory / "backup.prom").read_text()
    with dualmode.Member() as wiped:
        put(wiped, **{f"other{number}": "x" for number in range(writes)})
        assert [take(wiped, directory) for _ in range(2)] == [1, 1]
        new, _ = names_in(directory)
        assert (directory / "backup.prom").read_text() == success.replace("run_failed 0", "run_failed 1")
        for command in (["check"], ["restore", "--data-dir", tmp_path / "r"]):
            capsys.readouterr()
            assert run_backup(*command, directory) == 1
            error = capsys.readouterr().err
            assert good in error
            assert new in error
        assert run_backup("restore", directory, "--candidate", good, "--data-dir", tmp_path / "r") == 0
        chosen = shutil.copytree(directory, tmp_path / "chosen")
        assert run_backup("accept", chosen, good) == 0
        with unattended(chosen) as restored, restored.client() as etcd:
            assert etcd.get("b").text == "2"
        assert run_backup("accept", directory, new) == 0
        assert take(wiped, directory) == 0
    assert run_backup("check", directory) == 0
    assert names_in(directory)[1:] == [good]
    assert run_backup("list", directory) == 0
    assert "history 1 (replaced)" in capsys.readouterr().out
    assert run_backup("restore", directory, "--candidate", good, "--data-dir", tmp_path / "stale") == 1
    assert "is not a candidate" in capsys.readouterr().err


def test_a_restored_cluster_continues_the_backups_without_the_alarms(tmp_path):
    with dualmode.Member() as lost:
        put(lost, a="1", b="2")
        raise_alarm(lost, 4711)
        raise_alarm(lost, 4711, pb.NOSPACE)
        assert take(lost, tmp_path) == 0
    with unattended(tmp_path) as restored:
        put(restored, c="3")
        assert take(restored, tmp_path) == 0
    assert len(names_in(tmp_path)) == 2  # the newest of each epoch
    assert run_backup("check", tmp_path) == 0


def run_drill(directory):
    """Run the manual's restore drill in a shell that, like an operator's, continues after an error."""
    if not shutil.which("timeout"):
        pytest.skip("needs timeout")
    section = (
        (ROOT / "docs" / "backup.md").read_text(encoding="utf-8").partition("## A restore drill")[2].split("\n## ")[0]
    )
    commands = moved("\n".join(re.findall(r"^    .*", section, re.MULTILINE)), own_address())
    environment = operators_environment(directory) | {"TMPDIR": str(directory), "no_proxy": "*"}
    command = ["timeout", "120", "bash", "-c", commands]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)


@pytest.mark.full
def test_the_manuals_drill_fails_without_a_backup(tmp_path):
    (tmp_path / "backups").mkdir()
    result = run_drill(tmp_path)
    assert result.returncode == 1, result.stderr
    assert not list(tmp_path.glob("tmp.*"))


@pytest.mark.full
@pytest.mark.parametrize("has_authentication", [False, True])
def test_the_manuals_drill_serves_the_newest_backup_and_changes_no_file(has_authentication, tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        etcd.put("a", "1")
        if has_authentication:
            etcd.users.add("root", "secret")
            etcd.users.add_role("root")
            etcd.users.grant_role("root", "root")
            etcd.users.enable()
        assert take(member, tmp_path / "backups", *(["--user", "root:secret"] if has_authentication else [])) == 0
    before = {path: path.read_bytes() for path in (tmp_path / "backups").iterdir()}
    result = run_drill(tmp_path)
    assert result.returncode == 0, result.stderr
    assert "a" in result.stdout.splitlines()
    assert not list(tmp_path.glob("tmp.*"))
    assert {path: path.read_bytes() for path in (tmp_path / "backups").iterdir()} == before


def test_a_rollback_keeps_the_newest_backup_from_before_it(tmp_path):
    """The restored member has the same cluster ID and a higher revision, but not the write of `b`."""
    directory, url = tmp_path / "b", f"http://127.0.0.1:{free_port()}"
    peers = {"name": "m", "listen_peer_urls": url, "initial_advertise_peer_urls": url, "initial_cluster": f"m={url}"}
    with dualmode.Member(**peers) as original:
        put(original, a="1")
        assert take(original, tmp_path / "early") == 0
        put(original, b="2")
        assert take(original, directory) == 0
    (before,) = names_in(directory)
    flags = ["--name", "m", "--initial-advertise-peer-urls", url, "--initial-cluster", f"m={url}"]
    flags += ["--bump-revision", "1000", "--mark-compacted", "--data-dir", tmp_path / "r"]
    assert run_backup("restore", tmp_path / "early", *flags) == 0
    with dualmode.Member(data_dir=tmp_path / "r", **peers) as restored:
        assert [take(restored, directory) for _ in range(2)] == [0, 0]
    assert names_in(directory)[1:] == [before]


def test_a_backup_of_a_corrupt_member_is_stored_but_replaces_nothing(tmp_path, capsys):
    with dualmode.Member() as member:
        assert take(member, tmp_path / "b") == 0
        with connect(member) as client:
            member_id = client.Status().header.member_id
        raise_alarm(member, member_id)
        assert take(member, tmp_path / "b") == 1
    assert len(names_in(tmp_path / "b")) == 2
    for command in (["check"], ["restore", "--data-dir", tmp_path / "r"]):
        capsys.readouterr()
        assert run_backup(*command, tmp_path / "b") == 1
        assert "its member had the CORRUPT alarm" in capsys.readouterr().err


def test_the_backup_of_a_member_without_quorum_replaces_nothing_but_can_be_restored(tmp_path, capsys):
    with dualmode.Cluster(2) as cluster:
        first, second = cluster.members
        put(first, a="1")
        assert take(first, tmp_path / "b") == 0
        put(first, a="2")
        second.stop()
        assert take(first, tmp_path / "b", "--command-timeout", "300ms") == 1
    assert "had no quorum" in capsys.readouterr().err
    newest, _ = names_in(tmp_path / "b")
    assert run_backup("restore", tmp_path / "b", "--data-dir", tmp_path / "r") == 0
    assert newest in capsys.readouterr().err


def test_a_backup_waits_for_an_election(tmp_path):
    with dualmode.Cluster(2) as cluster:
        first, second = cluster.members
        second.stop()
        deadline = time.monotonic() + 60
        with connect(first) as client:
            while client.Status().leader:
                assert time.monotonic() < deadline, "the member still has a leader"
                time.sleep(0.05)
        returning = threading.Timer(0.5, second.start)
        returning.start()
        try:
            assert take(first, tmp_path, "--command-timeout", "60s") == 0
        finally:
            returning.join()


@pytest.mark.parametrize(
    ("health", "expected", "status"),
    [("corrupt isolated sound", "c", 0), ("sound sound sound", "a", 0), ("corrupt isolated isolated", "b", 1)],
)
def test_the_healthiest_endpoint_supplies_the_backup(member, tmp_path, monkeypatch, health, expected, status):
    tried, origins = [], {name: Origin(1, SourceHealth(word)) for name, word in zip("abc", health.split(), strict=True)}

    def save_from(options, path, endpoint, check_space, must_be_current, progress):
        tried.append(endpoint.removeprefix("http://"))
        return save(options, path, member.url)

    monkeypatch.setattr(Source, "examine", lambda source, endpoint, **_: origins[endpoint.removeprefix("http://")])
    monkeypatch.setattr(CurrencyCheck, "ask_others", lambda check: Currency.NO_QUORUM)
    monkeypatch.setattr("dualmode.ctl.backup.take.save", save_from)
    assert run_backup("take", tmp_path, "--endpoints", "a,b,c") == status
    assert tried == [expected]


def test_a_backup_dated_in_the_future_is_reported_until_it_is_accepted(member, tmp_path, capsys):
    future = backup_name(time.time() + 365 * 86400, 2, False)
    (tmp_path / future).write_bytes(b"x")
    assert [take(member, tmp_path) for _ in range(2)] == [1, 1]
    assert f"{future} is dated ahead of this machine's clock" in capsys.readouterr().err
    assert len(names_in(tmp_path)) == 3
    assert run_backup("accept", tmp_path, future) == 0
    assert take(member, tmp_path) == 0
    assert len(names_in(tmp_path)) == 2
    assert run_backup("check", tmp_path, "--max-age", "10m", "--read-all") == 0


def test_backups_without_records_are_ambiguous_if_their_revision_goes_back(tmp_path, capsys):
    names = [backup_name(1e9 + 3600 * hour, revision, False) for hour, revision in enumerate([5, 9, 1, 20])]
    for name in names:
        (tmp_path / name).write_bytes(b"x")
    assert run_backup("restore", tmp_path, "--data-dir", tmp_path / "r") == 1
    assert f"are: {names[1]} (revision 9); {names[3]} (revision 20). Select one" in capsys.readouterr().err


def test_a_backup_whose_record_has_expired_stays_in_its_history(member, tmp_path):
    for _ in range(2):
        assert run_backup("take", tmp_path, "--endpoints", member.url) == 0
    min(tmp_path.glob(".record*")).unlink()
    assert run_backup("check", tmp_path) == 0


@pytest.mark.parametrize("spare_bytes", [0, 100, -20_000])
def test_an_encrypted_backup_that_does_not_fit_on_the_disk_replaces_nothing(member, tmp_path, spare_bytes):
    """A limit on the file size stands in for the full disk. It is `spare_bytes` above the size of the plaintext."""
    recipient = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'").x25519.Identity.generate()
    assert take(member, tmp_path) == 0
    (good,) = list_backups(Directory(tmp_path))
    limit = good.size_bytes + spare_bytes
    command = [sys.executable, "-m", "dualmode", "backup", "take", tmp_path, "--keep=1h", f"--endpoints={member.url}"]
    result = subprocess.run(
        [*command, f"--encrypt-for={recipient.to_public()}"],
        # The limit would also truncate a bytecode file, after which every import of its module fails.
        env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1"},
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (limit, limit)),
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert result.returncode != 0
    assert "Traceback" not in result.stderr
    assert names_in(tmp_path) == [good.name]


def test_a_scheduled_job_survives_an_unexpected_error(member, tmp_path, monkeypatch, capsys):
    failures, pauses = [RuntimeError("unforeseen")], []

    def fail_once(*arguments, **options):
        if failures:
            raise failures.pop()
        return save(*arguments, **options)

    def sleep(seconds):
        pauses.append((tmp_path / "backup.prom").read_text().splitlines()[-1])
        if len(pauses) == 2:
            raise SystemExit(0)

    monkeypatch.setattr("dualmode.ctl.backup.take.save", fail_once)
    monkeypatch.setattr("dualmode.ctl.backup.take.time.sleep", sleep)
    with pytest.raises(SystemExit):
        take(member, tmp_path, "--every", "1h")
    assert "will be retried: RuntimeError('unforeseen')" in capsys.readouterr().err
    assert pauses == ["dualmode_backup_last_run_failed 1", "dualmode_backup_last_run_failed 0"]


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
def test_a_scheduled_job_leaks_no_file_descriptors(member, tmp_path):
    """The job has its own process, so that only its descriptors are counted."""
    script = """
import os, sys, time, types
from dualmode.ctl.backup import take
from dualmode.main import main

counts = []

def pause(seconds):
    counts.append(len(os.listdir("/proc/self/fd")))
    if len(counts) == 6:
        print(*counts)
        sys.exit()

take.time = types.SimpleNamespace(time=time.time, monotonic=time.monotonic, sleep=pause)
main(sys.argv[1:], {})
"""
    command = [sys.executable, "-c", script, "backup", "take", tmp_path, "--every=1h", f"--endpoints={member.url}"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert len(names_in(tmp_path)) == 6, result.stderr
    first, *_, last = map(int, result.stdout.splitlines()[-1].split())
    assert last <= first


def test_a_member_that_starts_during_a_backup_stays_in_its_history(tmp_path, monkeypatch):
    """It responds only after it has been examined, and has compacted the last write of the previous backup."""
    real_examine = Source.examine

    def examine_too_early(source, endpoint):
        monkeypatch.setattr(Source, "examine", real_examine)
        return Origin(0, SourceHealth.ISOLATED)

    with dualmode.Member() as member:
        put(member, a="1", b="1")
        assert take(member, tmp_path) == 0
        put(member, b="2")
        with connect(member) as client:
            client.Compact(revision=client.Status().header.revision, physical=True)
        monkeypatch.setattr(Source, "examine", examine_too_early)
        assert [take(member, tmp_path) for _ in range(2)] == [1, 0]
    assert len(names_in(tmp_path)) == 1


def test_a_file_system_with_short_names_gets_backups_and_notices_a_wiped_cluster(tmp_path, monkeypatch):
    """eCryptfs allows 143 bytes. The revision has ten digits after an unattended restore."""
    write_bytes, directory = Path.write_bytes, tmp_path / "b"

    def write_short_name(path, data):
        if len(path.name) > 143:
            raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG))
        return write_bytes(path, data)

    monkeypatch.setattr(Path, "write_bytes", write_short_name)
    with dualmode.Member() as lost:
        assert take(lost, tmp_path / "first") == 0
    for writes, statuses in (("abcd", [0, 0]), ("efghi", [1, 1])):
        with unattended(tmp_path / "first") as restored:
            put(restored, **dict.fromkeys(writes, "1"))
            assert [take(restored, directory) for _ in range(2)] == statuses
    assert len(names_in(directory)) == 2


@pytest.mark.parametrize("recovery", ["force", "restore"])
def test_a_new_epoch_with_a_lower_revision_continues_the_backups_and_keeps_the_last_old_one(tmp_path, recovery):
    directory, data, recovered = tmp_path / "b", tmp_path / "data", tmp_path / "recovered"
    with dualmode.Member(data_dir=data) as member:
        put(member, a="1")
        assert take(member, directory) == 0
    if recovery == "force":
        shutil.copytree(data, recovered)
    else:
        assert run_backup("restore", directory, "--data-dir", recovered) == 0
    with dualmode.Member(data_dir=data) as member:
        put(member, b="2", c="3", d="4")
        assert take(member, directory, "--keep", "") == 0
    last_old = names_in(directory)[0]
    with dualmode.Member(data_dir=recovered, force_new_cluster=recovery == "force") as member:
        for value in "12":
            put(member, a=value)
            assert take(member, directory) == 0
    newest, *older = names_in(directory)
    assert older == [last_old]
    assert newest_backup(Directory(directory)).name == newest


@pytest.mark.parametrize("is_copied", [False, True], ids=["at its own revision", "at a raised revision"])
def test_forcing_a_wiped_member_supersedes_no_backup(tmp_path, is_copied):
    same_id = {"initial_advertise_peer_urls": "http://localhost:2380", "data_dir": tmp_path / "data"}
    with dualmode.Member(**same_id) as lost:
        put(lost, a="1")
        assert take(lost, tmp_path / "b") == 0
    shutil.rmtree(tmp_path / "data")
    dualmode.Member(**same_id).start().stop()
    if is_copied:
        same_id["data_dir"] = shutil.copytree(tmp_path / "data", tmp_path / "copy")
    with dualmode.Member(**same_id, force_new_cluster=True) as wiped:
        assert take(wiped, tmp_path / "b") == 1


def test_a_restore_of_another_clusters_backup_at_an_equal_revision_supersedes_nothing(tmp_path):
    with dualmode.Member() as real, dualmode.Member() as other:
        assert take(real, tmp_path / "real", "--keep", "") == take(other, tmp_path / "other") == 0
        put(real, a="1")
        assert take(real, tmp_path / "real", "--keep", "") == 0
    assert run_backup("restore", tmp_path / "other", "--data-dir", tmp_path / "data") == 0
    with dualmode.Member(data_dir=tmp_path / "data") as restored:
        assert take(restored, tmp_path / "real", "--keep", "") == 1


def test_the_backups_of_a_wiped_member_stay_apart_when_they_are_copied_beside_the_real_ones(tmp_path):
    for name, pairs in (("real", {"a": "1"}), ("wiped", {"b": "2", "c": "3"})):
        with dualmode.Member(initial_advertise_peer_urls="http://localhost:2380") as member:
            put(member, **pairs)
            assert take(member, tmp_path / name) == 0
    shutil.copytree(tmp_path / "wiped", tmp_path / "real", dirs_exist_ok=True)
    assert run_backup("check", tmp_path / "real") == 1
