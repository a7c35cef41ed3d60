"""`ctl changes --backup` after compactions, against a real member."""

import re

import pytest

import dualmode
from tests.member.restore.commands import run

pytestmark = pytest.mark.slow


@pytest.fixture
def follow(tmp_path):
    """Return a function that runs steps against a new member, and then returns what a search of its backups prints."""
    backups = tmp_path / "backups"
    with dualmode.Member() as member:

        def follow(steps, *flags):
            for step in steps.split("; "):
                words = ("backup", "take", backups) if step == "take" else ("ctl", *step.split())
                run(*words, "--endpoints", member.url)
            return run("ctl", "changes", "--backup", backups, *flags)

        yield follow


@pytest.mark.parametrize(("first_steps", "flags"), [("", ()), ("take; ", ()), ("take; ", ("--rev", 3))])
def test_a_backup_after_a_compaction_hides_no_change_of_an_earlier_one(follow, first_steps, flags):
    before = follow(f"put a 1; {first_steps}put b 1; del a; put c 1; take", *flags)
    assert re.search("^revision 4 deleted a, .* --to 3$", before, re.MULTILINE)
    assert follow("compaction 5; take", *flags) == before


def test_a_gap_is_not_counted_as_one_change(follow):
    printed = follow("put a 1; take; put b 1; del a; put c 1; compaction 5; put d 1; take")
    assert re.search("^revisions 3 to 5 together created 2 keys, deleted 1 key, .* --to 2$", printed, re.MULTILINE)
    assert "Found 2 changes and 1 gap in the backups, which end at revision 6." in printed
    assert "Revisions 3 to 5 were compacted" in printed


def test_a_gap_is_named_even_if_its_changes_cancel_out(follow):
    printed = follow("put a 1; take; put b 1; del b; put c 1; compaction 5; take", "--only-deleted")
    assert "Found 0 changes in the backups, which end at revision 5." in printed
    assert "Revisions 3 to 5 were compacted" in printed
    assert "To go back to before them, use --to 2\n" in printed
    assert "compacted" not in follow("put d 1; take", "--rev", 6)


def test_the_changes_before_the_oldest_backup_are_a_gap_too(follow):
    printed = follow("put a 1; del a; put b 1; compaction 4; take", "--only-deleted")
    assert "Revisions 2 to 4 were compacted before a backup saved them.\n" in printed


def test_the_revisions_that_a_restore_skips_are_no_gap_and_a_later_gap_points_to_the_restored_state(tmp_path):
    """A single file states as little of its past as a backup of an earlier release."""
    backups, file = tmp_path / "backups", tmp_path / "snapshot.db"
    with dualmode.Member() as member, member.client() as etcd:
        endpoints = "--endpoints", member.url
        etcd.put("a", "1")
        run("backup", "take", backups, *endpoints)
        run("restore", backups, "--apply", *endpoints)
        etcd.delete("a")
        run("snapshot", "save", file, *endpoints)
        assert "compacted" not in run("ctl", "changes", "--backup", file)
        etcd.compact(last := etcd.put("b", "1").revision)
        run("backup", "take", backups, *endpoints)
    printed = run("ctl", "changes", "--backup", backups, "--only-deleted")
    assert f"Revisions {last - 1} to {last} were compacted before a backup saved them. " in printed
    assert "They follow a recovery, so go back to the point that was restored then.\n" in printed


def test_the_point_before_a_gap_names_its_history_if_there_are_several(follow, tmp_path):
    follow("put a 1; take; put b 1; del b; put c 1; compaction 5; take")
    with dualmode.Member() as other:
        run("backup", "take", tmp_path / "backups", "--endpoints", other.url, status=1)
    assert re.search(r"To go back to before them, use --to 2 --candidate \S+-r5.db$", follow("get a"), re.MULTILINE)


def test_a_search_of_a_compacted_cluster_suggests_the_backups():
    with dualmode.Member() as member:
        for step in ("put a 1", "put a 2"):
            run("ctl", *step.split(), "--endpoints", member.url)
        assert "--backup" not in run("ctl", "changes", "--endpoints", member.url)
        run("ctl", "compaction", 3, "--endpoints", member.url)
        assert "add --backup LOCATION" in run("ctl", "changes", "--endpoints", member.url)
