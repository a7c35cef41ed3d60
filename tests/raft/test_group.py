"""Simulated groups never lose or contradict a committed entry, whatever happens to the network, nodes and disks."""

from __future__ import annotations

import pytest

from tests.raft.group import Group

_KINDS: dict[str, dict[str, object]] = {
    "plain": {},
    "async": {"async_storage_writes": True},
    "slow": {"is_slow": True, "pre_vote": True, "check_quorum": True},
    "etcd": {"pre_vote": True, "check_quorum": True, "max_message_bytes": 40, "max_inflight_messages": 3},
    "dualmode": {"pre_vote": True, "check_quorum": True, "requester_confirms_read": True},
    "everything": {
        "async_storage_writes": True,
        "pre_vote": True,
        "check_quorum": True,
        "step_down_on_removal": True,
        "max_committed_bytes": 60,
        "max_uncommitted_bytes": 200,
        "max_inflight_bytes": 50,
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", _KINDS)
@pytest.mark.parametrize("seed", range(12))
def test_committed_entries_are_never_lost(kind: str, seed: int) -> None:
    """The simulated group injects random faults and checks Raft's safety properties as it runs."""
    group = Group(seed, size=3 + 2 * (seed % 2), **_KINDS[kind])
    for _ in range(6000):
        group.step()
    group.heal_and_settle()
    assert len(group.history) >= 5
    assert group.leaders


@pytest.mark.slow
def test_reads_complete_despite_faults() -> None:
    """Each `step` is a random action or fault in a simulated group, which also checks Raft's invariants."""
    groups = [Group(seed, size=3) for seed in range(3)]
    for group in groups:
        for _ in range(6000):
            group.step()
    assert sum(group.completed_reads for group in groups) > 5


def test_the_simulation_is_deterministic_for_a_seed() -> None:
    outcomes = []
    for _ in range(2):
        group = Group(7, size=3, pre_vote=True)
        for _ in range(1500):
            group.step()
        outcomes.append((group.history, group.leaders, [member.logger.lines for member in group.members.values()]))
    assert outcomes[0] == outcomes[1]
