"""A short sample of the campaign in `disasters.py`, and planted bugs that it must find."""

from __future__ import annotations

import pytest

pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")
pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

from dualmode.backups import encryption, histories
from dualmode.backups.errors import NoBackupsError
from dualmode.backups.histories import Histories
from tests.backups.disasters import run

pytestmark = pytest.mark.slow


# 367: an upload that would have superseded a history is interrupted.
# 418: a superseded cluster returns, with a wrong clock. 995: the last deletions were compacted.
@pytest.mark.parametrize("seed", [*range(24), 367, 418, 995])
def test_no_disaster_loses_a_sound_backup_or_restores_the_wrong_one(seed):
    assert run(seed)["restores"]


def prune_by_time(self, name, rule, now):
    kept = rule.kept(backup.taken_at for backup in self.notes())
    return [backup for backup in self.notes() if backup.taken_at not in kept]


def newest_by_time(self, candidate=""):
    if not self.notes():
        raise NoBackupsError("none")
    return list(self.notes())[-1]


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (Histories, "prunable", prune_by_time, "is lost"),
        (Histories, "newest", newest_by_time, "lacks the backup|corrupt member|start empty"),
        (histories, "_relation", lambda *_: histories._Relation.SAME, "is lost|lacks the backup|not recover"),
        (encryption, "plaintext_size", lambda *_: pytest.approx(0, abs=1e9), "is lost"),
    ],
    ids=["pruning by time", "restoring by time", "everything continues", "unchecked encryption"],
)
def test_the_campaign_finds_a_planted_bug(monkeypatch, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=finding):
        list(map(run, range(1, 24)))
