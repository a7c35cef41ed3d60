"""The check that a quorum serves without an operator, as etcd's does, and the known waits that break that rule."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from tests.sim.expected_failures import ExpectedFailure
from tests.sim.program.liveness import check_quorum_serves, why_not_served
from tests.sim.program.world import Machine, World
from tests.sim.trace import Violation

_LACKS_WITNESSES: Final = re.compile(r"no response from (.*), so this member cannot rule out")
_IS_IGNORED: Final = re.compile(r"(\w+) and (\w+) continued without the third member")


async def check_serves_unaided(
    world: World, quorum: Sequence[Machine], if_ignored: ExpectedFailure = ExpectedFailure.RETURNED_MEMBER_IS_IGNORED
) -> None:
    """Raise Violation unless these members serve in time, or meet an expected failure.

    That takes a member that says that it waits for one outside the quorum, and `start-anyway` must end the wait.
    """
    if (problem := await why_not_served(world, quorum)) is None:
        return
    present, failures = {one.name for one in quorum}, {}
    for machine in quorum:
        if (found := _IS_IGNORED.match(machine.wait_reason)) and set(found.groups()) - present:
            failures[if_ignored] = machine.name
        elif (found := _LACKS_WITNESSES.match(machine.wait_reason)) and present.isdisjoint(found[1].split(", ")):
            failures[ExpectedFailure.INTACT_MAJORITY_WAITS] = machine.name
    if not failures:
        raise Violation(problem)
    for failure, name in failures.items():
        world.trace.note(failure, name)
    world.pairs.excuse_all()
    for machine in quorum:
        machine.create_file("start-anyway")
    await check_quorum_serves(world, quorum)


def waits_for_witnesses(machine: Machine) -> bool:
    """Return whether a member says that it waits for absent members to confirm its data."""
    return _LACKS_WITNESSES.match(machine.wait_reason) is not None
