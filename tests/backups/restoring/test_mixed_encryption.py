"""An encrypted manual backup in the location of a continuous backup that is not encrypted."""

from __future__ import annotations

import pytest

pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

import pyrage

from dualmode.backups.planning.points import AtRevision
from dualmode.main import main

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
    assert "--identity" in site.run("prepare", "--to", manual.name, status=1)
    assert f"not of the later {manual.name}" in site.run("prepare")
    assert site.restored() == "ab" + later


@pytest.mark.parametrize(("unrecorded", "pause_seconds"), [("c", 0), ("", 3600)])
def test_the_key_is_needed_for_a_backup_after_the_end_of_the_chain(site, unrecorded, pause_seconds):
    site.write("ab", site.begin_chain())
    site.write(unrecorded)
    site.now += pause_seconds
    site.take(recipients=RECIPIENTS)
    site.run("check")
    assert "--identity" in site.run("prepare", status=1)


def test_no_new_plaintext_is_put_into_an_encrypted_location(site, tmp_path):
    site.write("ab")
    file = site.take().rename(tmp_path / "saved")
    site.take(recipients=RECIPIENTS)
    assert "has encrypted backups" in site.run("prepare", "--from", file, status=128)
