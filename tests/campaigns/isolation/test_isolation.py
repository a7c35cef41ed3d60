"""A sample of the bad neighbour test: each misbehaviour once at the leader and once through the proxy."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from tests.campaigns.isolation.run import Plan, run


@pytest.mark.full
def test_a_misbehaving_client_does_not_disturb_other_clients(tmp_path: Path) -> None:
    """One client misbehaves in every known way at the leader and at a proxy. `run` returns the problems others saw.

    The plan has no minimum duration (0 seconds) and no CPU limit.
    """
    # These keep an overloaded machine or disk from causing an election.
    flags = ("--election-timeout=5000", "--unsafe-no-fsync")
    plan = Plan(0, seed=1, cores=math.inf, targets=("leader", "proxy"), flags=flags)
    assert run(tmp_path, plan, print) == []
