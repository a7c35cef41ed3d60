"""The invariant of pairs: while a member vouches for its partner, its log has every entry that is committed.

A restarted partner relies on that instead of a response from the third member ("Self-repair" in docs/architecture.md).
The check observes two public methods of the members.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.reports import Phase, Report
from dualmode.raft import RawNode
from tests.sim.program.system.kernel import KERNEL
from tests.sim.trace import Trace, Violation


class Pairs:
    """The latest reports and logs of the machines with these `names`."""

    def __init__(self, trace: Trace, names: Iterable[str]) -> None:
        self._trace = trace
        self._names = frozenset(names)
        #: The machines whose word does not count, because of what the operator has done.
        self.excused: set[str] = set()
        #: By machine, its latest report if that vouches for a partner.
        self._vouching: dict[str, Report] = {}
        #: By member ID, when its partner last vouched for it.
        self.vouched_at: dict[int, float] = {}
        #: By member ID, the end of its log and the highest index that it has committed.
        self._last_index: dict[int, int] = {}
        self._committed: dict[int, int] = {}

    @property
    def is_overruled(self) -> bool:
        """Whether `excuse_all` is in effect."""
        return self.excused >= self._names

    def are_paired(self, names: Iterable[str]) -> bool:
        """Return whether each of these machines vouches for its partner."""
        return self._vouching.keys() >= set(names)

    def excuse_all(self) -> None:
        """Suspend the check, because the operator overrules the members."""
        self.excused |= self._names

    @contextmanager
    def observed(self) -> Iterator[None]:
        """End the run if the invariant is violated during the block."""
        ready, added_to = RawNode.ready, Evidence.added_to

        def observe_ready(node: RawNode) -> Any:
            if KERNEL.running.process.name in self._names:
                self._last_index[node.id], self._committed[node.id] = node.last_index, node.committed
                self._check()
            return ready(node)

        def observe_report(evidence: Evidence, report: Report) -> Report:
            report = added_to(evidence, report)
            if (name := KERNEL.running.process.name) in self._names:
                self._note_report(name, report)
            return report

        with patch.object(RawNode, "ready", observe_ready), patch.object(Evidence, "added_to", observe_report):
            yield

    def _note_report(self, name: str, report: Report) -> None:
        former, pair = self._vouching.pop(name, None), report.pair
        if pair is None or pair.phase is not Phase.CONFIRMED:
            return
        self.vouched_at[pair.partner_id] = KERNEL.now
        if {member.id for member in report.members} == {report.member_id, pair.partner_id, pair.absent_id}:
            self._vouching[name] = report
            if former is None:
                self._trace.note("pair", name)
            self._check()

    def _check(self) -> None:
        for name, report in self._vouching.items():
            assert report.pair is not None
            committed = max(self._committed.get(one, 0) for one in (report.pair.partner_id, report.pair.absent_id))
            last_index = max(self._last_index.get(report.member_id, 0), report.log_end.last_index)
            if committed > last_index and name not in self.excused:
                text = f"{name} vouches for its partner with a log up to entry {last_index}"
                KERNEL.abort(Violation(f"{text}, but entry {committed} is committed"))
