"""The conditions under which a lost member is replaced automatically."""

from typing import Any

import pytest
import trio

from dualmode import errors
from dualmode.client.status import CallError
from dualmode.errors import RpcError, StartError
from dualmode.member.cluster.replacing import check_is_safe, when_healthy
from dualmode.peer.member import Member

LOST = Member(1, ("http://one:1",), "one", ("http://one:2",))


def members(voters: int, learners: int = 0) -> list[Member]:
    others = [
        Member(number, (f"http://{number}:1",), is_learner=number > voters)
        for number in range(2, voters + learners + 1)
    ]
    return [LOST, *others]


@pytest.mark.parametrize(
    ("voters", "learners", "responding", "message"),
    [
        (3, 0, {2, 3}, None),
        (3, 0, {2}, "only 1 of 3 voters respond, and 2 are needed"),
        (3, 1, {2, 3, 4}, "while there is a learner, 4,"),
        (5, 0, {2, 3, 4}, None),
        (5, 0, {2, 3}, "only 2 of 5"),
        (2, 0, {2}, "only 1 of 2"),
        (1, 0, set(), "only 0 of 1"),
        (3, 0, {1, 2, 3}, "is not lost: it responds at http://one:1"),
    ],
)
def test_replacement_requires_a_quorum_without_the_lost_member(
    voters: int, learners: int, responding: set[int], message: str | None
) -> None:
    """Member 1 is the lost one. `responding` has the IDs that respond, and a `message` of None means safe."""
    if message is None:
        check_is_safe(LOST, members(voters, learners), responding)
    else:
        with pytest.raises(StartError, match=message):
            check_is_safe(LOST, members(voters, learners), responding)


def test_a_learner_must_be_replaced_manually() -> None:
    """The replacement would promote itself to a voter."""
    learner = Member(5, ("http://five:1",), "five", (), is_learner=True)
    with pytest.raises(StartError, match="member add five --learner --peer-urls=http://five:1"):
        check_is_safe(learner, [*members(3), learner], {1, 2, 3})


@pytest.mark.parametrize(
    ("error", "failing_seconds", "succeeds"),
    [(errors.UNHEALTHY, 6, True), (errors.UNHEALTHY, 60, False), (errors.MEMBER_NOT_FOUND, 1, False)],
)
async def test_a_change_is_retried_while_the_cluster_is_unhealthy(
    autojump_clock: Any, error: RpcError, failing_seconds: float, succeeds: bool
) -> None:
    """A membership change is retried for 15 s after UNHEALTHY, and not at all after another error."""
    started_at, attempt_times = trio.current_time(), list[float]()

    async def change() -> str:
        attempt_times.append(trio.current_time() - started_at)
        if attempt_times[-1] < failing_seconds:
            raise CallError(error.code, error.message)
        return "done"

    if succeeds:
        assert await when_healthy(change) == "done"
        return
    with pytest.raises(CallError, match=error.message):
        await when_healthy(change)
    assert (len(attempt_times) > 1) is (error is errors.UNHEALTHY)
    assert attempt_times[-1] < 20
