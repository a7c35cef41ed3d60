"""What a removal deletes and keeps, and which files may remove or replace a machine's data."""

import datetime
import errno
import itertools
import json
import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from dualmode.commands.certs.certificates import make_ca
from dualmode.commands.setup.host import (
    machine,
    manifest,
    removal,
)
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, Manifest
from tests.commands.setup.hosts import HOSTS, Host, Killed

WIPE = "--uninstall --delete-data --delete-backups"


@pytest.mark.parametrize(("deletes_data", "deletes_backups"), [*itertools.product((False, True), repeat=2)])
def test_removal_keeps_the_data_and_the_backups_unless_asked(host, deletes_data, deletes_backups):
    kept = {manifest.DATA / "member": not deletes_data, manifest.DEFAULT_BACKUPS / "a.db": not deletes_backups}
    kept[manifest.TLS.resolve() / "ca-key.pem"] = True
    for file in kept:
        machine.write(file, b"kept", 0o600)
    before, stored = host.files(), removal.Removal(Manifest("m1", HOSTS), b"")
    changes = list(stored.uninstall(deletes_data, deletes_backups, is_dry_run=True))
    assert (host.files(), len(host.units)) == (before, 2)
    assert list(stored.uninstall(deletes_data, deletes_backups, is_dry_run=False)) == changes
    expected = sorted(file for file, is_kept in kept.items() if is_kept)
    record = set() if deletes_data and deletes_backups else {removal.RECORD}
    assert ({host.root / name for name in host.files()}, host.units) == ({*expected, *record}, set())
    assert sorted(Path(line.split()[1]) for line in stored.remaining()) == [file.parent for file in expected]
    assert list(stored.uninstall(deletes_data, deletes_backups, is_dry_run=False)) == []


def test_backups_inside_the_data_directory_are_not_deleted_with_the_data(host):
    machine.write(manifest.DATA / "backups/a.db", b"kept", 0o600)
    manifest.VARIABLES.write_text(f"BACKUP_LOCATION={manifest.DATA}/backups\n")
    stored = removal.Removal(Manifest("m1", HOSTS), b"")
    list(stored.uninstall(deletes_data=True, deletes_backups=False, is_dry_run=False))
    assert {host.root / name for name in host.files()} == {manifest.DATA / "backups/a.db", removal.RECORD}


def test_a_removed_host_keeps_no_secret_but_its_data(host, capsys):
    machine.write(manifest.DATA / "member", b"data", 0o600)
    assert host.apply("good", removed=["m1"]) == ["stopped the units", "deleted the keys"]
    assert not any(b"secret" in content for content in host.files().values())
    assert f"kept: {manifest.DATA} has the data" in capsys.readouterr().err


def store_data():
    for file in (manifest.DATA / "member", manifest.DEFAULT_BACKUPS / "a.db"):
        machine.write(file, b"kept", 0o600)


def as_0_13_0_left_it(host):
    applied = json.loads(manifest.APPLIED.read_text())
    manifest.APPLIED.write_text(json.dumps({name: applied[name] for name in ("host", "hosts", "authorities")}))
    manifest.NOTES.unlink()


def remove_by_hand(host):
    host.units.clear()
    shutil.rmtree(manifest.CONFIGURATION)
    shutil.rmtree(machine.UNITS)


STATES = {
    "removed by hand": remove_by_hand,
    "running": lambda host: None,
    "set up by 0.13.0": as_0_13_0_left_it,
    "with a new CA": lambda host: host.apply("good", authorities=["ours", "new"]),
    "without its certificates yet": lambda host: manifest.TLS.unlink(),
    "removed": lambda host: host.apply("good", removed=["m1"]),
    "uninstalled": lambda host: host.run_file("--uninstall"),
    "with only its data": lambda host: host.run_file("--uninstall --delete-backups"),
    "with only its backups": lambda host: host.run_file("--uninstall --delete-data"),
}


@pytest.mark.parametrize("state", STATES)
def test_only_its_own_clusters_file_changes_a_machine(host, state):
    store_data()
    STATES[state](host)
    before = host.files(), set(host.units)
    for flags, removed in itertools.product((WIPE, "--uninstall", "", "--from-older-copy"), ([], ["m1"])):
        with pytest.raises(ValueError, match="another cluster"):
            host.run_file(flags, ["theirs"], removed=removed)
        assert (host.files(), host.units) == before
    host.run_file(WIPE, ["ours", "newer"])
    assert not any(content == b"kept" for content in host.files().values())
    host.run_file("", ["theirs"])


@pytest.mark.parametrize("state", STATES)
def test_the_remedy_for_another_clusters_remains_works(host, state):
    store_data()
    STATES[state](host)
    for is_installed in [True, False] if manifest.APPLIED.exists() else [False]:
        with pytest.raises(ValueError, match="another cluster") as raised:
            host.run_file("", ["theirs"])
        remedy = re.search(r"--uninstall( --[\w-]+)+", str(raised.value))[0]
        assert ("--delete" in remedy) != is_installed
        host.run_file(remedy, ["theirs"])
    assert not any(content == b"kept" for content in host.files().values())
    host.run_file("", ["theirs"])


def test_the_remedy_works_if_the_new_cluster_has_another_name_for_the_machine(host):
    host.run_file("--uninstall --accept-other-cluster", ["theirs"], host="10.0.0.1")
    assert not host.units
    host.run_file("", ["theirs"], host="10.0.0.1")


def test_another_machines_file_removes_nothing_even_for_another_cluster(host, monkeypatch):
    monkeypatch.setattr(machine, "has_address", lambda name: name == "m1")
    with pytest.raises(ValueError, match="no address of this machine"):
        host.run_file("--uninstall --accept-other-cluster", host="m2")
    assert host.units


def test_another_clusters_disk_in_an_installed_machine_is_neither_used_nor_deleted(host):
    store_data()
    removal.RECORD.write_text(removal.RECORD.read_text().replace("ours", "theirs"))
    before = host.files()
    for flags in ("", WIPE):
        with pytest.raises(ValueError, match="files of another cluster"):
            host.run_file(flags)
    assert host.files() == before


def test_an_emptied_disk_of_another_cluster_does_not_disown_the_machines_backups(host):
    machine.write(manifest.DEFAULT_BACKUPS / "a.db", b"kept", 0o600)
    removal.RECORD.write_text(removal.RECORD.read_text().replace("ours", "theirs"))
    host.run_file()
    host.apply("good")
    store_data()
    assert "deleted the data" in host.run_file(WIPE)


def test_a_removal_leaves_another_clusters_disk_to_that_cluster(host):
    machine.write(manifest.DATA / "member", b"kept", 0o600)
    removal.RECORD.write_text(removal.RECORD.read_text().replace("ours", "theirs"))
    host.run_file("--uninstall --accept-other-cluster", ["theirs"])
    with pytest.raises(ValueError, match="files of another cluster"):
        host.run_file(WIPE)
    host.run_file("", ["theirs"])


def test_the_record_of_a_rehearsal_does_not_claim_a_cluster_that_was_set_up_by_hand_and_adopted(host):
    store_data()
    host.run_file("--uninstall --delete-data")
    store_data()
    machine.write(manifest.MEMBER_OPTIONS, b"by hand", 0o644)
    host.apply("good", authorities=["adopted"])
    host.run_file("", ["adopted"])


def test_a_proxys_file_leaves_the_record_of_a_members_data(host):
    store_data()
    host.run_file("--uninstall")
    machine.write(manifest.MEMBER_OPTIONS, b"by hand", 0o644)
    host.steps_left = 1
    with pytest.raises(Killed):
        host.apply("good", authorities=["theirs"], is_proxy=True)
    assert "ours" in removal.RECORD.read_text()


def test_the_record_of_an_earlier_cluster_does_not_claim_the_data_of_a_first_start_that_failed(host):
    remove_by_hand(host)
    with pytest.raises(ValueError, match="cannot listen"):
        host.apply("exits", authorities=["theirs"])
    store_data()
    host.run_file("", ["theirs"])


def test_only_a_machines_first_file_must_name_one_of_its_addresses(host, monkeypatch):
    monkeypatch.setattr(machine, "has_address", lambda _: False)
    host.run_file(WIPE)
    with pytest.raises(ValueError, match="no address of this machine"):
        host.run_file()


def test_backups_stay_their_clusters_after_another_clusters_disk_is_emptied(host):
    store_data()
    removal.RECORD.write_text(removal.RECORD.read_text().replace("ours", "theirs"))
    host.run_file("--uninstall --delete-data --accept-other-cluster")
    with pytest.raises(ValueError, match="files of another cluster"):
        host.run_file(WIPE, ["theirs"])
    host.run_file()


def test_a_member_that_was_set_up_by_hand_is_recognised_by_its_ca(tmp_path, monkeypatch):
    host, ca = Host(tmp_path, monkeypatch), make_ca(datetime.datetime.now(datetime.UTC), 1).certificate
    machine.write(manifest.TLS / "ca.pem", ca.public_bytes(Encoding.PEM), 0o644)
    with pytest.raises(ValueError, match="no longer needed"):
        host.run_file("", ["theirs"])
    host.run_file("", [ca.fingerprint(SHA256()).hex()])


def test_kept_data_serves_its_own_cluster_again_and_hinders_no_other_once_it_is_moved(host):
    store_data()
    host.run_file("--uninstall")
    host.run_file()
    for path in (manifest.DATA, manifest.DEFAULT_BACKUPS):
        path.rename(host.root / path.name)
    host.run_file("", ["theirs"])
    host.apply("good", authorities=["theirs"])
    store_data()
    with pytest.raises(ValueError, match="another cluster"):
        host.run_file(WIPE)


def test_data_of_an_unknown_cluster_is_not_deleted_even_after_a_removed_hosts_file(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch)
    store_data()
    before = host.files()
    assert host.run_file(removed=["m1"]) == []
    with pytest.raises(ValueError, match="no record"):
        host.run_file(WIPE)
    host.units.add(BACKUP_UNITS[0])
    with pytest.raises(ValueError, match="has not set up this machine"):
        host.run_file(removed=["m1"])
    assert (host.files(), host.units) == (before, {BACKUP_UNITS[0]})


def test_a_removal_can_be_killed_at_any_step(tmp_path, monkeypatch):
    for steps in itertools.count():
        with monkeypatch.context() as patch:
            host = Host(tmp_path / str(steps), patch)
            host.apply("good")
            store_data()
            host.steps_left = steps
            with suppress(Killed):
                host.run_file("--uninstall")
            was_killed, host.steps_left = host.steps_left < 0, float("inf")
            with pytest.raises(ValueError, match="another cluster"):
                host.run_file(WIPE, ["theirs"])
            host.run_file(WIPE)
            assert host.files() == {}
        if not was_killed:
            break
    assert steps > 2


@pytest.mark.parametrize("first", ["uninstalled", "removed"])
def test_a_later_removal_still_knows_a_location_that_was_set_by_hand(host, capsys, first):
    machine.write(backup := manifest.DATA / "backups/a.db", b"kept", 0o600)
    manifest.VARIABLES.write_text(f"BACKUP_LOCATION={backup.parent}\n")
    STATES[first](host)
    for _ in range(2):
        capsys.readouterr()
        host.run_file(WIPE)
        assert (backup.exists(), f"{backup.parent} has backups" in capsys.readouterr().err) == (True, True)


def fill_data_disk(monkeypatch):
    """Store data, and let writes to its disk fail for as long as it is there."""
    write = machine.write

    def write_if_it_fits(file, *arguments):
        if file.is_relative_to(manifest.STATE_DIRECTORY) and any(manifest.DATA.glob("*")):
            raise OSError(errno.ENOSPC, "No space left on device")
        write(file, *arguments)

    store_data()
    monkeypatch.setattr(machine, "write", write_if_it_fits)


def test_a_revocation_needs_no_space_on_the_data_disk(host, monkeypatch):
    fill_data_disk(monkeypatch)
    assert host.apply("good", crl="anna", built_at=1, history=["1"], revoked_serials=[7]) == ["certificates"]
    assert host.apply("good", built_at=2, removed=["m1"]) == ["stopped the units", "deleted the keys"]


def test_a_removed_host_deletes_its_keys_although_its_full_disk_has_no_record(host, monkeypatch):
    removal.RECORD.unlink()
    with monkeypatch.context() as patch:
        fill_data_disk(patch)
        with pytest.raises(OSError, match="No space"):
            host.apply("good", built_at=2, removed=["m1"])
    assert list(manifest.CONFIGURATION.glob("*/*-key.pem")) == []
    assert host.apply("good", built_at=2, removed=["m1"]) == ["deleted the keys"]
    assert (manifest.VARIABLES.exists(), removal.RECORD.exists()) == (False, True)


def test_deleting_the_data_frees_a_full_disk_that_has_no_record(host, monkeypatch):
    removal.RECORD.unlink()
    fill_data_disk(monkeypatch)
    assert "deleted the data" in host.run_file(WIPE)
    assert list(manifest.DATA.glob("*")) == []


def test_an_uninstallation_that_cannot_write_its_record_reports_what_it_has_deleted(host, monkeypatch):
    removal.RECORD.unlink()
    fill_data_disk(monkeypatch)
    changes = []
    with pytest.raises(OSError, match=r"client\.env, which may have a bucket's credentials, is still there"):
        changes += removal.Removal(Manifest("m1", HOSTS), b"").uninstall(False, False, is_dry_run=False)
    assert changes == ["stopped the units", "deleted the keys", "deleted the program"]


def test_an_uninstallation_that_fails_within_the_data_reports_a_change(host, monkeypatch):
    machine.write(manifest.DATA / "member/wal/0.wal", b"data", 0o600)
    host.units.clear()
    rmdir = os.rmdir

    def refuse_mount_point(path, **options):
        if Path(path).name == "wal":
            raise OSError(errno.EBUSY, "Device or resource busy", path)
        rmdir(path, **options)

    def uninstall():
        return removal.Removal(Manifest("m1", HOSTS), b"").uninstall(True, False, is_dry_run=False)

    changes = []
    with monkeypatch.context() as patch:
        patch.setattr(os, "rmdir", refuse_mount_point)
        with pytest.raises(OSError, match=r"cannot delete the data \(.*wal'\), so keys may still be there"):
            changes += uninstall()
    assert changes == ["may have deleted part of the data"]
    assert list(uninstall()) == ["deleted the data", "deleted the keys", "deleted the program"]
