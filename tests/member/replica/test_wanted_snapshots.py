"""The log after a snapshot is retained for the member that receives it."""

from dualmode.member.replica.wanted_snapshots import WantedSnapshots
from dualmode.raft import Message, MessageType, Snapshot


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def no_progress(member_id: int) -> int:
    return 0


def test_the_log_after_a_snapshot_is_retained_until_its_recipient_catches_up() -> None:
    """`begin(member, index)` and `end` bracket a transfer. `needed_index` is the limit for Raft log compaction.

    Its argument returns each member's match index.
    """
    clock = Clock()
    wanted = WantedSnapshots(clock, hold_seconds=30)
    assert wanted.needed_index(no_progress) is None
    wanted.begin(2, 500)
    wanted.begin(3, 400)
    clock.now = 1000
    assert wanted.needed_index(no_progress) == 400, "a transfer in progress must not time out"
    wanted.end(3, ok=True)
    clock.now = 1029
    assert wanted.needed_index(no_progress) == 400
    assert wanted.needed_index({2: 0, 3: 400}.__getitem__) == 400
    assert wanted.needed_index({2: 0, 3: 401}.__getitem__) == 500


def test_log_retention_for_a_snapshot_recipient_ends_after_a_timeout_or_a_failed_transfer() -> None:
    """`begin(member, index)` and `end` bracket a transfer. `needed_index` is the limit for Raft log compaction."""
    clock = Clock()
    wanted = WantedSnapshots(clock, hold_seconds=30)
    wanted.begin(2, 500)
    clock.now = 10
    wanted.end(2, ok=True)
    clock.now = 39.9
    assert wanted.needed_index(no_progress) == 500
    clock.now = 40
    assert wanted.needed_index(no_progress) is None
    wanted.begin(2, 600)
    clock.now = 50
    wanted.end(2, ok=False)
    assert wanted.needed_index(no_progress) is None


def test_the_log_is_retained_while_the_recipient_makes_progress_toward_the_entries_in_memory() -> None:
    clock = Clock()
    wanted = WantedSnapshots(clock, hold_seconds=30)
    for member_id in (2, 3):
        wanted.begin(member_id, 500)
        wanted.end(member_id, ok=True)
    for clock.now, match, needed in [(20, 600, 600), (40, 700, 600), (51, 800, 800), (70, 1000, None)]:
        assert wanted.needed_index({2: 600, 3: match}.__getitem__, dropped_index=1000) == needed


def test_the_log_is_not_retained_for_a_recipient_that_has_left_after_its_snapshot() -> None:
    wanted = WantedSnapshots(Clock())
    wanted.begin(2, 500)
    wanted.end(2, ok=True)
    assert wanted.needed_index(lambda _: 500, 1000, is_connected=lambda _: False) == 500
    assert wanted.needed_index(lambda _: 501, 1000, is_connected=lambda _: False) is None


def test_a_new_snapshot_request_for_a_member_replaces_the_pending_one() -> None:
    wanted = WantedSnapshots(Clock())
    for term in (1, 2):
        wanted.want(Message(MessageType.SNAPSHOT, to=2, sender=1, term=term, snapshot=Snapshot()))
        assert wanted.wake.is_set
        wanted.wake.clear()
    assert [message.term for message in wanted.messages.values()] == [2]
