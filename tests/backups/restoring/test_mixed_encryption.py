"""A manual backup in the location of a continuous backup, when only one of the two is encrypted."""

from __future__ import annotations

import pytest

pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

import pyrage

from dualmode.backups.format.segments import encode
from dualmode.backups.planning.points import AtRevision
from dualmode.main import main
from tests.backups import scripted
from tests.backups.commands import run_backup

RECIPIENTS = [pyrage.x25519.Identity.generate().to_public()]


@pytest.mark.parametrize("later", ["", "c"])
def test_no_key_is_needed_for_writes_that_the_chain_has(site, later):
    chain = site.begin_chain()
    site.write("ab", chain)
    manual = site.take(recipients=RECIPIENTS)
    site.write(later, chain)
    site.run("check", "--read-all")
    assert f"{manual} is encrypted" in site.run("list", "--read-all")
    assert main(["ctl", "changes", "--backup", str(site.directory), "--rev", "4"], {}) == 0
    assert site.restored(AtRevision(3)) == "ab"
    assert "--identity" in site.prepare("--to", manual.name, status=1)
    assert f"not of the later {manual.name}" in site.prepare()
    assert site.restored() == "ab" + later


@pytest.mark.parametrize(("unrecorded", "pause_seconds"), [("c", 0), ("", 3600)])
def test_the_key_is_needed_for_a_backup_after_the_end_of_the_chain(site, unrecorded, pause_seconds):
    site.write("ab", site.begin_chain())
    site.write(unrecorded)
    site.now += pause_seconds
    site.take(recipients=RECIPIENTS)
    site.run("check")
    assert "--identity" in site.prepare(status=1)


def test_encrypted_changes_are_joined_to_a_plain_manual_backup(site, tmp_path, monkeypatch):
    identity = pyrage.x25519.Identity.generate()
    (key := tmp_path / "key").write_text(str(identity))
    recipients = [identity.to_public()]
    monkeypatch.setattr(scripted, "encode", lambda segment, contents, *_: encode(segment, contents, recipients))
    chain = scripted.ScriptedChain(site, site.take(recipients=recipients))
    site.write("a", chain)
    site.take()
    site.write("b", chain)
    assert "2 keys" in site.run("prepare", "--identity", key, "--dry-run")


@pytest.mark.slow
def test_backups_from_before_encryption_are_named_as_readable(member, tmp_path, capsys):
    def run(*words):
        assert run_backup(*words) == 0
        return capsys.readouterr()

    take = ("take", tmp_path, "--endpoints", member.url)
    encrypted = (*take, "--encrypt-for", pyrage.x25519.Identity.generate().to_public())
    assert not run(*take).err
    (plain,) = tmp_path.glob("*.db")
    assert "not encrypted" not in run("list", tmp_path).out
    assert f"already has: {plain.name}." in run(*encrypted).err.splitlines()[0]
    (row,) = (line for line in run("list", tmp_path).out.splitlines() if "not encrypted" in line)
    assert f"{plain.name} " in row
    plain.unlink()
    assert not run(*encrypted).err
