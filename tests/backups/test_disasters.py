"""A short sample of the campaign in `disasters.py`, and planted bugs that it must find."""

from __future__ import annotations

import pytest

pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")
pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

from dualmode.backups.errors import NoBackupsError
from dualmode.backups.format import encryption
from dualmode.backups.planning import deletions as pruning
from dualmode.backups.planning import plan, relations
from dualmode.backups.planning.chains import Chain, Run
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.plan import Plan
from dualmode.backups.recording.follower import _RecentWrites
from tests.backups import rewinds
from tests.backups.disasters import run

pytestmark = pytest.mark.slow


# 367: an upload that would have superseded a history is interrupted.
# 418: a superseded cluster returns, with a wrong clock. 995: the last deletions were compacted.
@pytest.mark.parametrize("seed", [*range(24), 367, 418, 995])
def test_no_disaster_loses_a_sound_backup_or_restores_the_wrong_one(seed):
    assert run(seed)["restores"]


def prune_by_time(histories, name, rule, now):
    kept = rule.kept(backup.taken_at for backup in histories.listing.backups)
    return [backup for backup in histories.listing.backups if backup.taken_at not in kept]


def newest_by_time(histories, *_):
    if not histories.listing.backups:
        raise NoBackupsError("none")
    return histories.listing.backups[-1]


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (pruning, "prunable", prune_by_time, "is lost"),
        (plan, "select_newest", newest_by_time, "lacks the backup|corrupt member|start empty"),
        (relations, "_evidence", lambda *_: relations._Evidence.SAME, "is lost|lacks the backup|not recover"),
        (encryption, "plaintext_size", lambda *_: pytest.approx(0, abs=1e9), "is lost"),
    ],
    ids=["pruning by time", "restoring by time", "everything continues", "unchecked encryption"],
)
def test_the_campaign_finds_a_planted_bug(monkeypatch, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=finding):
        list(map(run, range(1, 24)))


@pytest.mark.parametrize("seed", range(12))
def test_each_restore_of_a_continuous_backup_equals_the_model_or_fails(seed):
    assert rewinds.run(seed)["restores"]


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (_RecentWrites, "contradict", lambda *_: False, "differs"),
        (Chain, "runs", lambda chain, *_: [Run(chain, chain.start, chain.last, chain.segments)], "differs"),
        (Plan, "last_revision", lambda _, history: history.tip.record.revision, "is older"),
        (Histories, "is_covered", lambda *_: True, "is lost"),
    ],
    ids=["forks go unnoticed", "gaps go unnoticed", "changes are ignored", "late changes are pruned"],
)
def test_the_campaign_finds_a_planted_bug_in_continuous_backups(monkeypatch, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=finding):
        list(map(rewinds.run, range(5, 60)))
