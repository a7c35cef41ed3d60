"""The invariants that make it safe for a member to return with data that may be an older copy.

They fail at the decision itself, whether or not a write is then lost ("Self-repair" in docs/architecture.md):

    - A member takes part in Raft only after a response from one member of each quorum that it was part of.
    - Its log or its vote floor then reaches every entry that was committed before it began to ask.
    - A new leader has every committed entry.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from unittest.mock import patch

from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.reports import Report
from dualmode.raft import Message, RawNode
from tests.sim.program.system.kernel import KERNEL
from tests.sim.program.world import World
from tests.sim.trace import Violation


class _Opening(NamedTuple):
    """The moment at which a member opened its data."""

    report: Report
    opened_at: float
    committed_index: int


class Witnesses:
    """The check, which observes three public methods of the members. It pauses while the operator overrules them."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._machines = {one.name: one for one in world.all_members}
        #: The highest committed index, and a term in which it was committed already.
        self._committed = 0, 0
        #: None once the member has received a Raft message.
        self._openings: dict[Evidence, _Opening | None] = {}

    @contextmanager
    def observed(self) -> Iterator[None]:
        """End the run if an invariant is violated during the block."""
        ready, added_to, admits = RawNode.ready, Evidence.added_to, Evidence.admits

        def observe_ready(node: RawNode) -> Any:
            if self._is_checked():
                self._check_leader(node)
            return ready(node)

        def observe_report(evidence: Evidence, report: Report) -> Report:
            if self._is_checked():
                self._openings.setdefault(evidence, _Opening(report, KERNEL.now, self._committed[0]))
            return added_to(evidence, report)

        def observe_message(evidence: Evidence, message: Message, node: RawNode) -> bool:
            opening, self._openings[evidence] = self._openings.get(evidence), None
            if opening is not None and opening.report.log_end.last_index and self._is_checked():
                self._check_witnesses(opening)
                self._check_floor(opening, max(node.last_index, evidence.floor.log_end.last_index))
            return admits(evidence, message, node)

        with (
            patch.object(RawNode, "ready", observe_ready),
            patch.object(Evidence, "added_to", observe_report),
            patch.object(Evidence, "admits", observe_message),
        ):
            yield

    def _is_checked(self) -> bool:
        if self._world.pairs.is_overruled:
            self._committed = 0, 0
            return False
        return KERNEL.running.process.name in self._machines

    def _check_leader(self, node: RawNode) -> None:
        index, term = self._committed
        if node.leader == node.id and node.term > term and node.last_index < index:
            _fail(f"leads with a log up to entry {node.last_index}, but entry {index} is committed")
        if node.committed > index:
            self._committed = node.committed, node.term

    def _check_witnesses(self, opening: _Opening) -> None:
        pairs, own = self._world.pairs, opening.report
        voters = [one.name for one in own.members if not one.is_learner]
        others = [self._machines[name] for name in voters if name in self._machines and name not in pairs.excused]
        absent = [one.name for one in others if one.process is None and one.stopped_at < opening.opened_at]
        has_partner = pairs.vouched_at.get(own.member_id, 0) >= opening.opened_at
        if absent and len(absent) >= len(voters) // 2 and not has_partner:
            _fail(f"takes part in Raft without a partner or a response from {absent}")

    def _check_floor(self, opening: _Opening, last_index: int) -> None:
        if last_index < opening.committed_index:
            _fail(f"supports a log up to entry {last_index}, but entry {opening.committed_index} is committed")


def _fail(text: str) -> None:
    KERNEL.abort(Violation(f"{KERNEL.running.process.name} {text}"))
