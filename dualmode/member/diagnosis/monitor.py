"""Display lasting findings in the log and in the service manager's status text."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

import trio

from dualmode.diagnosis.findings import LEADERLESS, Diagnosis, Finding, urgency
from dualmode.runtime import log, periodic
from dualmode.runtime.problems import CRITICAL, NOTE, WARNING, Problem

#: A finding is displayed once this many checks in a row have had it. An election takes one or two.
LASTING_CHECKS: Final = 4
#: How often a finding is logged again, by severity.
REPEAT_SECONDS: Final = {CRITICAL: 60.0, WARNING: 3600.0, NOTE: 3600.0}

_log = log.get("diagnosis")

#: A problem and its member.
_Key = tuple[str, str]


class Monitor:
    """The task that checks a member once per election timeout. `show_status` receives each new status text."""

    def __init__(
        self, diagnosis: Callable[[], Diagnosis], show_status: Callable[[str], None], election_seconds: float
    ) -> None:
        self._diagnosis = diagnosis
        self._show_status = show_status
        self._election_seconds = election_seconds
        #: The number of consecutive checks that have had each current finding.
        self._checks: dict[_Key, int] = {}
        #: When each current finding was last logged, and its urgency then.
        self._logged: dict[_Key, tuple[float, int]] = {}
        self._shown = ""

    async def run(self) -> None:
        """Check until cancelled."""
        await periodic.every(self._election_seconds, self._check)

    def _check(self) -> None:
        diagnosis = self._diagnosis()
        findings: dict[_Key, Finding] = {}
        for found in diagnosis.findings:  # The most urgent comes first, and a note must not replace it.
            findings.setdefault((found.problem, found.member), found)
        self._log_recoveries(diagnosis, [key for key in self._logged if key not in findings])
        self._checks = {key: self._checks.get(key, 0) + 1 for key in findings}
        lasting = [found for key, found in findings.items() if self._checks[key] >= LASTING_CHECKS]
        for found in lasting:
            self._log_if_due(found)
        if (status := _status_text(diagnosis.state, lasting)) != self._shown:
            self._shown = status
            self._show_status(status)

    def _log_if_due(self, found: Finding) -> None:
        key, now = (found.problem, found.member), trio.current_time()
        if found.problem == Problem.WAITING:
            return  # The start-up code logs each reason as it arises.
        logged_at, logged_urgency = self._logged.get(key, (-math.inf, 0))
        if urgency(found) > logged_urgency or now - logged_at >= REPEAT_SECONDS[found.severity]:
            self._logged[key] = now, urgency(found)
            write = {CRITICAL: _log.error, WARNING: _log.warning, NOTE: _log.info}[found.severity]
            write(
                found.summary,
                problem=found.problem,
                error=found.evidence,
                remedy=found.remedy,
                manual=found.page,
                help=found.help_command,
            )

    def _log_recoveries(self, diagnosis: Diagnosis, ended: Sequence[_Key]) -> None:
        for problem, member in ended:
            del self._logged[problem, member]
            if diagnosis.state == LEADERLESS:
                continue  # A graver finding may only have taken its place.
            if problem in (Problem.NO_LEADER, Problem.DISK_HUNG):
                seconds = round(self._checks[problem, member] * self._election_seconds)
                _log.info("there is a leader again", without_seconds=seconds)
            else:
                _log.info("a problem has ended", problem=problem, member=member)


def _status_text(state: str, findings: Sequence[Finding]) -> str:
    """Return one line with the most urgent finding, or the state if there are at most notes."""
    findings = [found for found in findings if found.severity != NOTE]
    if not findings:
        return state
    first, more = findings[0], f" ({len(findings) - 1} more in the log)" if findings[1:] else ""
    return " ".join(f"{first.summary}. {first.evidence} {first.remedy}{more}".split())
