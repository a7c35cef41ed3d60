"""Taking, verifying, encrypting, piping and restoring backups of a real member."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time

import pytest

import dualmode
from dualmode.backups.catalogue import list_backups, prune
from dualmode.backups.directory import Directory
from dualmode.backups.errors import LocationError
from dualmode.backups.names import backup_name
from dualmode.backups.retention import KeepRule
from dualmode.backups.taking import Plan, take
from dualmode.ctl.snapshot_save import save
from dualmode.errors import StorageError
from dualmode.main import main


@pytest.fixture(scope="module")
def member():
    with dualmode.Member() as member:
        with member.client() as etcd:
            etcd.put("a", "1")
        yield member


def backup(*words):
    return main(["backup", *map(str, words)], {})


def listed(directory):
    return list_backups(Directory(directory))


def path_of(found):
    return found.location.path / found.name


def restored_value(tmp_path):
    with dualmode.Member(data_dir=tmp_path / "restored") as again, again.client() as etcd:
        return etcd.get("a").text


def test_the_newest_backup_is_restored(member, tmp_path, capsys):
    assert backup("take", tmp_path / "b", "--endpoints", member.url) == 0
    assert "verified" in capsys.readouterr().out
    assert backup("check", tmp_path / "b", "--max-age", "1h") == 0
    assert backup("list", tmp_path / "b") == 0
    assert "REVISION" in capsys.readouterr().out
    assert "dualmode_backup_last_revision 2\n" in (tmp_path / "b" / "backup.prom").read_text()
    assert backup("restore", tmp_path / "b", "--data-dir", tmp_path / "restored") == 0
    assert restored_value(tmp_path) == "1"


def test_a_damaged_backup_is_reported_with_the_next_intact_one(member, tmp_path, capsys):
    folder = tmp_path / "b"
    assert backup("take", folder, "--endpoints", member.url) == 0
    (good,) = listed(folder)
    whole = path_of(good).read_bytes()
    for age, content in ((60, whole[:40000]), (120, whole[:-1] + bytes([whole[-1] ^ 1]))):
        (folder / backup_name(time.time() + 3600 - age, 9, False)).write_bytes(content)
    assert backup("check", folder) == 1
    assert "the newest backup is damaged" in capsys.readouterr().err
    assert backup("restore", folder, "--data-dir", tmp_path / "restored") == 1
    told = capsys.readouterr().err
    assert f"The newest intact backup is {good}, " in told
    assert not (tmp_path / "restored").exists()
    cut, flipped, _ = listed(folder)
    path_of(cut).unlink()
    assert backup("check", folder) == 0
    assert backup("check", folder, "--read-all") == 1
    path_of(good).unlink()
    assert backup("restore", folder, "--data-dir", tmp_path / "restored") == 1
    assert f"{flipped} is damaged (" in capsys.readouterr().err


def test_an_encrypted_backup_needs_its_key(member, tmp_path, capsys):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    secret, other = pyrage.x25519.Identity.generate(), pyrage.x25519.Identity.generate()
    key, wrong = tmp_path / "key", tmp_path / "wrong"
    key.write_text(f"# made for this test\n{secret}\n")
    wrong.write_text(f"{other}\n")
    public = str(secret.to_public())
    assert backup("take", tmp_path / "b", "--encrypt-for", public, "--endpoints", member.url) == 0
    (one,) = listed(tmp_path / "b")
    assert one.is_encrypted
    assert path_of(one).read_bytes().startswith(b"age-encryption.org")
    assert backup("restore", path_of(one), "--data-dir", tmp_path / "restored") == 128
    assert backup("restore", path_of(one), "--identity", wrong, "--data-dir", tmp_path / "restored") == 1
    assert backup("restore", tmp_path / "b", "--identity", key, "--data-dir", tmp_path / "restored") == 0
    assert restored_value(tmp_path) == "1"


def test_a_wrong_key_is_distinguished_from_corruption(member, tmp_path, capsys):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    secret, other = pyrage.x25519.Identity.generate(), pyrage.x25519.Identity.generate()
    key, wrong, folder = tmp_path / "key", tmp_path / "wrong", tmp_path / "b"
    key.write_text(f"{secret}\n")
    wrong.write_text(f"{other}\n")
    for _ in range(2):
        assert backup("take", folder, "--encrypt-for", secret.to_public(), "--endpoints", member.url) == 0
    newest, older = listed(folder)
    capsys.readouterr()
    assert backup("restore", folder, "--identity", wrong, "--data-dir", tmp_path / "r") == 1
    assert "was encrypted for another key" in capsys.readouterr().err
    assert backup("check", folder, "--read-all") == 128
    assert backup("check", folder, "--read-all", "--identity", key) == 0
    whole = path_of(newest).read_bytes()
    for content in (whole[:-1000], whole[:-1] + bytes([whole[-1] ^ 1])):
        path_of(newest).write_bytes(content)
        assert backup("check", folder, "--read-all", "--identity", key) == 1
        capsys.readouterr()
        assert backup("restore", folder, "--identity", key, "--data-dir", tmp_path / "r") == 1
        assert f"The newest intact backup is {older}, " in capsys.readouterr().err


def test_no_plaintext_is_written_to_the_backup_directory(member, tmp_path, monkeypatch):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    whom = pyrage.x25519.Identity.generate().to_public()
    seen = []

    def save(path):
        seen.append(path)
        path.write_bytes(b"a secret")
        raise StorageError("it ends here")

    with pytest.raises(StorageError):
        take(Plan(Directory(tmp_path), "", KeepRule(), [whom]), save)
    assert not seen[0].is_relative_to(tmp_path)
    assert not seen[0].parent.exists()


def test_a_new_backup_is_the_newest_despite_clock_skew(member, tmp_path, capsys):
    ahead = tmp_path / backup_name(time.time() + 120, 1, False)
    ahead.write_bytes(b"x")
    assert backup("take", tmp_path, "--keep", "24h", "--endpoints", member.url) == 0
    newest = listed(tmp_path)[0]
    assert path_of(newest) != ahead
    assert newest.name in capsys.readouterr().out
    assert backup("check", tmp_path, "--max-age", "1m") == 0
    assert " is 0s old" in capsys.readouterr().out
    path_of(newest).rename(tmp_path / backup_name(time.time() + 1e6, 2, False))
    assert backup("check", tmp_path) == 1
    assert "ahead of this machine's clock" in capsys.readouterr().err


def test_a_backup_is_kept_even_if_pruning_fails(member, tmp_path, capsys, monkeypatch):
    def refuse(location, rule):
        raise LocationError(f"cannot delete {location}/old: Operation not permitted")

    monkeypatch.setattr("dualmode.backups.taking.prune", refuse)
    assert backup("take", tmp_path, "--keep", "1h", "--endpoints", member.url) == 1
    assert "the backup was taken, but" in capsys.readouterr().err
    assert len(listed(tmp_path)) == 1
    assert (tmp_path / "backup.prom").exists()


@pytest.mark.parametrize(
    ("with_leader", "asked", "warns"),
    [(("b", "c"), ["b"], False), (("a", "b"), ["a"], False), ((), ["a"], True)],
    ids=["one that was cut off is passed over", "the first", "none has a leader"],
)
def test_an_endpoint_without_a_leader_is_tried_last(member, tmp_path, capsys, monkeypatch, with_leader, asked, warns):
    told = []

    def save_from(options, path, endpoint):
        told.append(endpoint)
        save(options, path, member.url)

    monkeypatch.setattr("dualmode.ctl.commands.backups._has_leader", lambda session, endpoint: endpoint in with_leader)
    monkeypatch.setattr("dualmode.ctl.commands.backups.save", save_from)
    assert backup("take", tmp_path, "--endpoints", "a,b,c") == 0
    assert told == asked
    assert ("has no leader" in capsys.readouterr().err) == warns


def test_a_backup_is_piped_to_a_command(member, tmp_path, capfd):
    assert backup("take", "--to-command", f"tee {tmp_path / 'copy'}", "--endpoints", member.url) == 0
    assert (tmp_path / "copy").stat().st_size > 10_000
    capfd.readouterr()
    assert backup("take", tmp_path / "b", "--to-command", "false", "--endpoints", member.url) == 1
    assert "false exited with status 1" in capfd.readouterr().err
    assert listed(tmp_path / "b") == []


def test_a_command_that_reads_only_part_of_the_backup_is_a_failure(member, tmp_path, capfd):
    assert backup("take", "--to-command", "head -c 100", "--endpoints", member.url) == 1
    assert "read only " in capfd.readouterr().err
    # A command that opens the stream by its path also reads all of it.
    assert backup("take", "--to-command", f"cp /dev/stdin {tmp_path / 'copy'}", "--endpoints", member.url) == 0


@pytest.mark.parametrize("command", ["sh -c 'gzip", " "])
def test_an_unparsable_command_is_refused_immediately(tmp_path, capsys, command):
    assert backup("take", tmp_path / "b", "--every", "1h", "--to-command", command) != 0
    assert '"--to-command"' in capsys.readouterr().err


def test_a_damaged_backup_is_discarded_and_nothing_is_pruned(tmp_path):
    old = tmp_path / backup_name(time.time() - 1e7, 1, False)
    old.write_bytes(b"the one that there is")
    with pytest.raises(StorageError):
        take(Plan(Directory(tmp_path), "", KeepRule(hours=1)), lambda path: path.write_bytes(b"\0" * 65536))
    assert [path_of(it) for it in listed(tmp_path)] == [old]
    assert [path.name for path in tmp_path.iterdir()] == [old.name]


def test_old_backups_are_pruned(tmp_path):
    for hour in range(5):
        (tmp_path / backup_name(3600.0 * hour, hour, False)).write_bytes(b"x")
    (tmp_path / "notes.txt").write_text("not a backup")
    assert len(prune(Directory(tmp_path), KeepRule(hours=2))) == 3
    assert [it.revision for it in listed(tmp_path)] == [4, 3]
    assert (tmp_path / "notes.txt").exists()


def test_check_fails_when_the_newest_backup_is_too_old(tmp_path, capsys):
    assert backup("check", tmp_path) == 1
    (tmp_path / backup_name(time.time() - 7200, 1, False)).write_bytes(b"x")
    assert backup("check", tmp_path, "--max-age", "1h") == 1
    assert "2h0m" in capsys.readouterr().err


def test_a_backup_is_kept_even_if_its_result_cannot_be_written(member, tmp_path, capsys, monkeypatch):
    """A periodic run takes the next backup on schedule and does not report this one as failed."""
    (tmp_path / ".backup.prom").mkdir()
    assert backup("take", tmp_path, "--endpoints", member.url) == 6
    assert "the backup was taken, but its result could not be written: " in capsys.readouterr().err
    pauses = []

    def sleep(seconds):
        pauses.append(seconds)
        raise SystemExit(0)

    monkeypatch.setattr("dualmode.ctl.commands.backups.time.sleep", sleep)
    with pytest.raises(SystemExit):
        backup("take", tmp_path, "--every", "1h", "--endpoints", member.url)
    assert "the backup failed" not in capsys.readouterr().err
    assert pauses[0] > 3000
    assert len(listed(tmp_path)) == 2


def test_a_file_name_with_an_invalid_date_does_not_prevent_a_backup(member, tmp_path, capsys):
    (tmp_path / "20261399T163700Z-r82.db").write_bytes(b"x")
    assert backup("take", tmp_path, "--endpoints", member.url) == 0
    assert len(listed(tmp_path)) == 1


def test_backups_with_swapped_names_are_detected(member, tmp_path, capsys):
    assert backup("take", tmp_path / "b", "--endpoints", member.url) == 0
    (taken,) = listed(tmp_path / "b")
    path_of(taken).rename(tmp_path / "b" / backup_name(taken.taken_at, taken.revision + 7, False))
    capsys.readouterr()
    assert backup("check", tmp_path / "b", "--read-all") == 1
    assert "the file name does not match its contents" in capsys.readouterr().err
    assert backup("restore", tmp_path / "b", "--data-dir", tmp_path / "restored") == 1
    assert "the file name does not match its contents" in capsys.readouterr().err
    assert not (tmp_path / "restored").exists()
    (renamed,) = listed(tmp_path / "b")
    assert backup("restore", path_of(renamed), "--data-dir", tmp_path / "restored") == 0  # chosen explicitly


@pytest.mark.parametrize("addition", [".gz", ".partial", ".age.zst"])
def test_restore_does_not_skip_a_compressed_or_incomplete_newest_backup(member, tmp_path, capsys, addition):
    assert backup("take", tmp_path, "--endpoints", member.url) == 0
    (whole,) = listed(tmp_path)
    path_of(whole).with_name(f"{whole.name}.sha256").write_text("a sum")
    assert backup("restore", tmp_path, "--data-dir", tmp_path / "first") == 0
    changed = tmp_path / f"{backup_name(whole.taken_at + 60, 9, False)}{addition}"
    changed.write_bytes(b"x")
    capsys.readouterr()
    assert backup("restore", tmp_path, "--data-dir", tmp_path / "second") == 1
    told = capsys.readouterr().err
    assert f"{changed} is the newest backup, but it is compressed or incomplete" in told
    assert f"restore {whole} by name" in told
    assert not (tmp_path / "second").exists()


def test_check_detects_a_truncated_encrypted_backup(member, tmp_path, capsys):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    whom = pyrage.x25519.Identity.generate().to_public()
    assert backup("take", tmp_path, "--encrypt-for", whom, "--endpoints", member.url) == 0
    assert backup("check", tmp_path) == 0
    (taken,) = listed(tmp_path)
    whole = path_of(taken).read_bytes()
    # age gives its header a random length, and 1 in 512 payload lengths looks complete without the key.
    header_bytes = whole.index(b"\n--- ")
    for size in (len(whole) - 1, *(header_bytes + more for more in (70_000, 4096, 200, -50))):
        path_of(taken).write_bytes(whole[:size])
        capsys.readouterr()
        assert backup("check", tmp_path) == 1, size
        assert "the newest backup is damaged" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_leaves_no_decrypted_or_partial_files(member, tmp_path, number):
    """A monitor's timeout can terminate `check`, and a closed terminal can terminate `restore`."""
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    key = pyrage.x25519.Identity.generate()
    (tmp_path / "key").write_text(str(key))
    assert backup("take", tmp_path / "b", "--encrypt-for", key.to_public(), "--endpoints", member.url) == 0
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    program = f"""
import os, signal, sys
from dualmode.backups import verification
from dualmode.member.snapshots import restoring
from dualmode.main import console

signal.signal({int(number)}, signal.SIG_DFL)  # the tests may run behind `nohup`

def end(*_):
    assert os.listdir({str(scratch)!r})
    os.kill(os.getpid(), {int(number)})

verification.verify_snapshot = restoring.write_records = end
console()
"""
    for words in (["check", "--read-all"], ["restore", "--data-dir", tmp_path / "restored"]):
        command = [sys.executable, "-c", program, "backup", *words, tmp_path / "b", "--identity", tmp_path / "key"]
        ended = subprocess.run(command, env=os.environ | {"TMPDIR": str(scratch)}, check=False, timeout=60)
        assert ended.returncode == -number
        assert list(scratch.iterdir()) == []
        assert not (tmp_path / "restored").exists()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "cp1252"])
def test_every_recipient_can_decrypt(member, tmp_path, encoding):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    secrets = [pyrage.x25519.Identity.generate() for _ in range(3)]
    first, spare, third = (secret.to_public() for secret in secrets)
    recipients, key = tmp_path / "recipients", tmp_path / "key"
    recipients.write_bytes(f"# José\r\n{first}\r\n\r\n  {spare}  # in the safe\r\n".encode(encoding))
    flags = ("--encrypt-for", recipients, "--encrypt-for", third)
    assert backup("take", tmp_path / "b", *flags, "--endpoints", member.url) == 0
    for secret in secrets:
        key.write_bytes(f"# José\r\n{secret}\r\n".encode(encoding))
        assert backup("check", tmp_path / "b", "--read-all", "--identity", key) == 0


@pytest.mark.parametrize("second", ["age1truncated", "ssh-ed25519 AAAA", "{secret}"])
def test_an_invalid_recipient_is_refused_with_its_line(member, tmp_path, capsys, second):
    pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")
    secret = pyrage.x25519.Identity.generate()
    recipients = tmp_path / "recipients"
    recipients.write_text(f"{secret.to_public()}\n{second.format(secret=secret)}\n")
    assert backup("take", tmp_path / "b", "--encrypt-for", recipients, "--endpoints", member.url) != 0
    error = capsys.readouterr().err
    assert f"{recipients}, line 2: " in error
    assert str(secret) not in error
    assert listed(tmp_path / "b") == []
