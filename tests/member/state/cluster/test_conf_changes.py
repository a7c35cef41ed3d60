"""Validation of membership changes when they are applied."""

from collections.abc import Callable

import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.state.cluster.conf_changes import (
    add_change,
    apply_conf_change,
    promote_change,
    remove_change,
    update_change,
)
from dualmode.member.state.cluster.force_new_cluster import single_member_entries
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from dualmode.raft import (
    ConfChange,
    Config,
    ConfState,
    Entry,
    EntryType,
    MemoryStorage,
    RawNode,
    Snapshot,
    SnapshotMetadata,
)
from dualmode.storage.mvcc.store import Store

ONE = Member(1, ("http://one:2380",), "one", ("http://one:2379",))
TWO = Member(2, ("http://two:2380",), "two")


class NullLogger:
    def debug(self, text: str) -> None: ...
    def routine(self, text: str) -> None: ...
    def info(self, text: str) -> None: ...
    def warning(self, text: str) -> None: ...
    def error(self, text: str) -> None: ...
    def fatal(self, text: str) -> None: ...


def node(*voters: int) -> RawNode:
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState(voters=voters), 10, 1)))
    return RawNode(Config(id=1), storage, NullLogger(), lambda n: 0)


class MembershipHarness:
    """A membership of two voters, and the Raft node that receives its changes."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.membership = Membership(self.store)
        self.node = node(1, 2)
        self._index = 10
        self.in_batch(lambda: [self.membership.put(member) for member in (ONE, TWO)])

    def in_batch(self, work: Callable[[], object]) -> object:
        self.store.begin_batch()
        try:
            return work()
        finally:
            self.store.end_batch(self._index, 1)

    def apply(self, change: ConfChange) -> tuple[RpcError | None, tuple[int, ...]]:
        self._index += 1
        entry = Entry(EntryType.CONF_CHANGE, 1, self._index, change.encode())
        applied = self.in_batch(lambda: apply_conf_change(self.node, self.membership, entry))
        assert applied.change_id == change.id  # type: ignore[attr-defined]
        state = applied.conf_state  # type: ignore[attr-defined]
        assert state == self.membership.conf_state(), "Raft and the store must agree on the members"
        return applied.error, (state.voters, state.learners)  # type: ignore[attr-defined]


@pytest.fixture
def cluster(store: Store) -> MembershipHarness:
    return MembershipHarness(store)


NEW = Member(3, ("http://three:2380",))
LEARNER = Member(3, ("http://three:2380",), is_learner=True)


def test_a_member_is_added_promoted_updated_and_removed(cluster: MembershipHarness) -> None:
    """`apply` returns (error, (voter IDs, learner IDs)). The cluster starts with voters 1 and 2, and LEARNER has ID 3.

    The first argument of each change is its request ID.
    """
    changes: list[tuple[int, Member | None]] = []
    cluster.membership.on_change = lambda *change: changes.append(change)
    assert cluster.apply(add_change(7, LEARNER)) == (None, ((1, 2), (3,)))
    assert cluster.apply(promote_change(8, 3)) == (None, ((1, 2, 3), ()))
    moved = Member(3, ("http://elsewhere:2380",))
    assert cluster.apply(update_change(9, moved)) == (None, ((1, 2, 3), ()))
    assert cluster.membership.get(3) == moved
    assert cluster.apply(remove_change(10, 3)) == (None, ((1, 2), ()))
    assert cluster.membership.is_removed(3)
    assert changes == [(3, LEARNER), (3, Member(3, LEARNER.peer_urls)), (3, moved), (3, None)]
    reloaded = Membership(cluster.store)
    assert (reloaded.members(), reloaded.removed) == ([ONE, TWO], [3])


@pytest.mark.parametrize(("added", "described"), [(LEARNER, NEW), (NEW, LEARNER)])
def test_the_type_of_a_change_and_not_its_context_decides_whether_it_adds_a_learner(
    cluster: MembershipHarness, added: Member, described: Member
) -> None:
    """Raft sees only the type, and the store must agree with Raft on the voters."""
    cluster.apply(ConfChange(add_change(7, added).type, added.id, add_change(7, described).context, 7))
    assert cluster.membership.get(added.id) == added


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "error"),
    [
        (add_change(1, Member(2, ("http://new:2380",))), errors.MEMBER_EXISTS),
        (add_change(1, Member(3, ("http://two:2380",))), errors.PEER_URL_EXISTS),
        (promote_change(1, 2), errors.MEMBER_NOT_LEARNER),
        (promote_change(1, 9), errors.MEMBER_NOT_FOUND),
        (remove_change(1, 9), errors.MEMBER_NOT_FOUND),
        (update_change(1, Member(9, ("http://nine:2380",))), errors.MEMBER_NOT_FOUND),
        (update_change(1, Member(2, ("http://one:2380",))), errors.PEER_URL_EXISTS),
        (ConfChange(add_change(1, NEW).type, 3, b"not JSON", 1), errors.BAD_MEMBER_URLS),
        (ConfChange(add_change(1, NEW).type, 3, b"[]", 1), errors.BAD_MEMBER_URLS),
    ],
)
def test_an_invalid_change_has_no_effect(cluster: MembershipHarness, change: ConfChange, error: RpcError) -> None:
    """The cluster has voters 1 and 2, at http://one and http://two. `apply` returns (error, (voters, learners)).

    The first argument of each `*_change` is a request ID.
    """
    assert cluster.apply(change) == (error, ((1, 2), ()))
    assert cluster.membership.members() == [ONE, TWO]
    assert cluster.membership.removed == []


@pytest.mark.parametrize("drops_learner_flag", [True, False])
def test_a_learner_that_etcd_stores_as_a_voter_stays_a_raft_learner(
    cluster: MembershipHarness, drops_learner_flag: bool
) -> None:
    """If an update drops the learner flag, the member cannot be promoted until another update restores it.

    Older etcd releases drop it. `apply` returns (error, (voters, learners)), and LEARNER has ID 3.
    """
    cluster.membership.forgets_learners = lambda: drops_learner_flag
    still_a_learner, url = (None, ((1, 2), (3,))), ("http://elsewhere:2380",)
    assert cluster.apply(add_change(1, LEARNER)) == still_a_learner
    assert cluster.apply(update_change(2, Member(3, url))) == still_a_learner
    if drops_learner_flag:
        cluster.membership.load()
        assert cluster.apply(promote_change(3, 3)) == (errors.MEMBER_NOT_LEARNER, ((1, 2), (3,)))
        assert cluster.membership.learners == 0
        assert cluster.apply(update_change(4, Member(3, url, is_learner=True))) == still_a_learner
    assert cluster.apply(promote_change(5, 3)) == (None, ((1, 2, 3), ()))
    assert cluster.membership.get(3) == Member(3, url)


def test_a_learner_stored_as_a_voter_cannot_be_promoted_with_newer_etcd(cluster: MembershipHarness) -> None:
    """Later etcd releases update only the URLs, so they permanently treat the member as a voter."""
    cluster.apply(add_change(1, LEARNER))
    cluster.membership.forgets_learners = lambda: True  # as in older etcd, an update drops the learner flag
    cluster.apply(update_change(2, Member(3, LEARNER.peer_urls)))
    cluster.membership.forgets_learners = lambda: False
    cluster.apply(update_change(3, LEARNER))
    # `apply` returns (error, (voters, learners)).
    assert cluster.apply(promote_change(4, 3)) == (errors.MEMBER_NOT_LEARNER, ((1, 2), (3,)))


def test_the_id_of_a_removed_member_cannot_be_added_again(cluster: MembershipHarness) -> None:
    """The cluster starts with voters 1 and 2. `apply` returns (error, (voters, learners))."""
    cluster.apply(remove_change(1, 2))  # request ID, member ID
    assert cluster.apply(add_change(2, TWO)) == (errors.MEMBER_NOT_FOUND, ((1,), ()))


def test_the_last_voter_is_not_removed(cluster: MembershipHarness) -> None:
    """Each of two concurrent requests may remove one of voters 1 and 2. A learner does not count as a voter."""
    cluster.apply(add_change(1, LEARNER))
    assert cluster.apply(remove_change(2, 2)) == (None, ((1,), (3,)))  # request ID, member ID
    assert cluster.apply(remove_change(3, 1)) == (errors.NOT_ENOUGH_STARTED, ((1,), (3,)))
    assert cluster.apply(remove_change(4, 3)) == (None, ((1,), ()))
    assert cluster.membership.removed == [2, 3]


def test_the_number_of_learners_is_limited(cluster: MembershipHarness) -> None:
    assert cluster.apply(add_change(1, LEARNER))[0] is None
    second_learner = Member(4, ("http://four:2380",), is_learner=True)
    assert cluster.apply(add_change(2, second_learner)) == (errors.TOO_MANY_LEARNERS, ((1, 2), (3,)))


# --- Forcing a new cluster -----------------------------------------------------------------------------------


def entry(index: int, change: ConfChange) -> Entry:
    return Entry(EntryType.CONF_CHANGE, 1, index, change.encode())


def force_new_cluster(own_id: int, state: ConfState, *changes: ConfChange) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return Raft's (voters, learners) after the entries of a forced new cluster are applied."""
    entries = [entry(index, change) for index, change in enumerate(changes, 11)]
    added = single_member_entries(own_id, ("http://me:2380",), state, entries, 4, 10 + len(entries))
    assert [log_entry.index for log_entry in added] == list(range(11 + len(entries), 11 + len(entries) + len(added)))
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(state, 10, 1)))
    raft = RawNode(Config(id=own_id), storage, NullLogger(), lambda n: 0)
    found = state
    for log_entry in (*entries, *added):
        found = raft.apply_conf_change(ConfChange.decode(log_entry.data), log_entry.index)
    return found.voters, found.learners


def test_forcing_a_new_cluster_leaves_this_member_as_the_only_voter() -> None:
    """The helper takes this member's ID, the initial membership and later changes, and returns (voters, learners)."""
    assert force_new_cluster(1, ConfState(voters=(1, 2, 3))) == ((1,), ())
    assert force_new_cluster(1, ConfState(voters=(1,))) == ((1,), ())
    assert force_new_cluster(1, ConfState(voters=(2, 3), learners=(1,))) == ((1,), ())
    assert force_new_cluster(1, ConfState(voters=(2, 3))) == ((1,), ())
    assert force_new_cluster(1, ConfState(voters=(1, 2), learners=(3,)), remove_change(0, 2), add_change(0, NEW)) == (
        (1,),
        (),
    )
    assert force_new_cluster(1, ConfState(voters=(1, 2)), update_change(0, TWO), add_change(0, LEARNER)) == ((1,), ())
