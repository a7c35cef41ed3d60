"""A sample of the histories. `python -m tests.campaigns.histories` runs more."""

from __future__ import annotations

import pytest

from tests.campaigns.histories.history import ETCD_BROKEN, FAILED, run_history
from tests.campaigns.histories.moves import Move
from tests.campaigns.histories.releases import USUAL_PROGRAMS, releases_or_skip

pytestmark = [pytest.mark.slow, pytest.mark.interop]


def check(seeds, programs, directory):
    """etcd can break itself in a kill, whatever the seed, so that is tolerated in a quarter of the histories."""
    releases = releases_or_skip(programs)
    results = [run_history(seed, releases, directory / f"seed-{seed}") for seed in seeds]
    for result in results:
        assert result.outcome != FAILED, "\n".join([str(result), *result.steps])
    assert 4 * sum(result.outcome == ETCD_BROKEN for result in results) <= len(results), "\n".join(map(str, results))


def test_clusters_with_a_history_keep_their_state_through_a_migration(tmp_path):
    check((5, 6, 7, 12), USUAL_PROGRAMS[:2], tmp_path)


@pytest.mark.full
def test_so_do_more_clusters_that_also_reach_a_recent_etcd(tmp_path):
    check(range(20, 36), USUAL_PROGRAMS, tmp_path)


@pytest.mark.full
def test_a_history_fails_if_a_move_changes_the_state(tmp_path, monkeypatch):
    def join_and_add_role(move, join=Move.join):
        join(move)
        move.send("RoleAdd", name="planted")

    monkeypatch.setattr(Move, "join", join_and_add_role)
    result = run_history(6, releases_or_skip(USUAL_PROGRAMS[:2]), tmp_path / "history")
    assert result.outcome == FAILED
    assert "the move has changed the state" in result.summary
    assert "role planted" in result.summary
