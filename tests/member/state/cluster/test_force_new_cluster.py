"""The entries that --force-new-cluster appends."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.member.state.cluster.conf_changes import add_change, add_member_entry, promote_change, remove_change
from dualmode.member.state.cluster.force_new_cluster import single_member_entries, was_only_voter
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfChangeType, ConfState, Entry, EntryType, decode_change

URLS = ("http://one:2380",)


def decoded_changes(entries: list[Entry]) -> list[tuple[ConfChangeType, int]]:
    found = []
    for entry in entries:
        change = decode_change(entry)
        assert isinstance(change, ConfChange)
        found.append((change.type, change.node_id))
    return found


def test_all_other_members_are_removed() -> None:
    """Member 1 survives from voters 1 to 3 and learner 4. The log ends at index 20, and the term is 7."""
    entries = single_member_entries(1, URLS, ConfState((1, 2, 3), (4,)), [], 7, 20)
    assert decoded_changes(entries) == [(ConfChangeType.REMOVE_NODE, member_id) for member_id in (2, 3, 4)]
    assert [(entry.term, entry.index) for entry in entries] == [(7, 21), (7, 22), (7, 23)]


def test_a_surviving_learner_is_promoted_before_the_others_are_removed() -> None:
    """Member 4 survives, as the learner of voters 1 and 2.

    The last two arguments are the term and the last log index.
    """
    entries = single_member_entries(4, URLS, ConfState((1, 2), (4,)), [], 7, 20)
    assert decoded_changes(entries)[0] == (ConfChangeType.ADD_NODE, 4)
    assert b'"isPromote":true' in entries[0].data


def test_a_surviving_member_that_was_removed_is_added_again() -> None:
    """Member 9 survives but is not among the voters 1 and 2.

    The last two arguments are the term and the last log index.
    """
    entries = single_member_entries(9, URLS, ConfState((1, 2)), [], 7, 20)
    assert decoded_changes(entries)[0] == (ConfChangeType.ADD_NODE, 9)
    assert b"http://one:2380" in entries[0].data


def test_a_single_member_needs_no_entries() -> None:
    """Member 1 is already the only voter. The last two arguments are the term and the last log index."""
    assert single_member_entries(1, URLS, ConfState((1,)), [], 7, 20) == []


def test_membership_changes_after_the_snapshot_are_included() -> None:
    """The snapshot has voters 1 and 2. The log then adds 5, removes 2 and adds 6, so member 1 must remove 5 and 6."""
    log = [
        add_member_entry(21, 7, Member(5, ("http://five:1",))),
        Entry(EntryType.NORMAL, 7, 22, b"x"),
        Entry(EntryType.CONF_CHANGE, 7, 23, remove_change(1, 2).encode()),
        Entry(EntryType.CONF_CHANGE, 7, 24, add_change(2, Member(6, (), is_learner=True)).encode()),
        Entry(EntryType.CONF_CHANGE, 7, 25, promote_change(3, 6).encode()),
    ]
    entries = single_member_entries(1, URLS, ConfState((1, 2)), log, 7, 25)
    assert decoded_changes(entries) == [(ConfChangeType.REMOVE_NODE, 5), (ConfChangeType.REMOVE_NODE, 6)]
    assert entries[0].index == 26


def test_a_voter_whose_removal_is_rejected_is_removed_again() -> None:
    """The log removes 2, the last voter, which has no effect. Learner 1 survives."""
    log = [Entry(EntryType.CONF_CHANGE, 7, 21, remove_change(1, 2).encode())]
    entries = single_member_entries(1, URLS, ConfState((2,), (1,)), log, 7, 21)
    assert decoded_changes(entries) == [(ConfChangeType.ADD_NODE, 1), (ConfChangeType.REMOVE_NODE, 2)]


ids = st.lists(st.integers(1, 6), unique=True, max_size=4)


@pytest.mark.slow
@given(ids, ids, st.integers(1, 6))
def test_any_membership_is_reduced_to_one_voter_and_never_to_none(
    voters: list[int], learners: list[int], own_id: int
) -> None:
    current_voters, current_learners = set(voters), set(learners) - set(voters)
    for kind, member_id in decoded_changes(
        single_member_entries(own_id, URLS, ConfState(tuple(current_voters), tuple(current_learners)), [], 1, 0)
    ):
        if kind is ConfChangeType.ADD_NODE:
            current_voters.add(member_id)
            current_learners.discard(member_id)
        else:
            current_voters.discard(member_id)
            current_learners.discard(member_id)
        assert current_voters
    assert current_voters == {own_id}
    assert not current_learners


ADD_2 = add_change(0, Member(2, URLS))


def _log(*changes: ConfChange | None) -> list[Entry]:
    """Return the entries from index 1 on, in which None stands for a write."""
    return [
        Entry(EntryType.CONF_CHANGE, 2, index, change.encode()) if change else Entry(term=2, index=index)
        for index, change in enumerate(changes, 1)
    ]


@pytest.mark.parametrize(
    ("before", "entries", "commit_index", "expected"),
    [
        pytest.param(ConfState((1, 2, 3)), [], 0, False, id="one of three"),
        pytest.param(ConfState((1, 2)), [], 0, False, id="one of two"),
        pytest.param(ConfState((1,), (2, 3)), [], 0, True, id="the only voter"),
        pytest.param(ConfState((2,), (1,)), [], 0, False, id="a learner"),
        pytest.param(ConfState((1,)), _log(ADD_2, None), 1, True, id="a second voter that never started"),
        pytest.param(ConfState((1,)), _log(ADD_2, None), 2, False, id="a second voter that has acknowledged a write"),
        pytest.param(ConfState((1,), (3,)), _log(ADD_2, promote_change(0, 3)), 1, False, id="an uncommitted third"),
        pytest.param(ConfState((1,)), _log(ADD_2, remove_change(0, 1)), 1, False, id="its own uncommitted removal"),
        pytest.param(ConfState((1, 2)), _log(remove_change(0, 2), None), 1, False, id="a removal a moment ago"),
        pytest.param(ConfState((1, 2)), _log(remove_change(0, 2), None), 2, True, id="an earlier removal"),
    ],
)
def test_member_1_was_the_only_voter(before, entries, commit_index, expected) -> None:
    assert was_only_voter(1, before, entries, commit_index) is expected
