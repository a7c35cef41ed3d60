"""Find the revision that a history had at a time, from the dates of its backups and the marks of its chains."""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from dualmode.backups.errors import DamagedBackupError, UnrestorablePointError, WrongKeyError
from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.planning.chains import Chain
from dualmode.backups.planning.histories import History
from dualmode.backups.planning.plan import MAX_DATE_SHIFT_SECONDS, Plan
from dualmode.backups.planning.points import format_time
from dualmode.backups.restoring.reader import UNUSABLE, Reader

#: A job that made no mark for this long had lost contact with the cluster.
_MAX_MARK_AGE_SECONDS: Final = 10.0
#: The clocks of two jobs may differ by this much before a time counts as ambiguous.
_CLOCK_TOLERANCE_SECONDS: Final = 2.0


class Moment(NamedTuple):
    """The last revision that a backup or a chain had recorded by the requested time."""

    source: RecordedBackup | Chain
    revision: int
    #: The Unix time at which it was recorded.
    time: float
    #: Whether a continuous backup was following the cluster at the requested time.
    is_followed: bool = False
    #: A revision that the cluster had not passed by the requested time.
    at_most: float = math.inf

    @property
    def is_in_gap(self) -> bool:
        """Whether a continuous backup had stopped recording by the requested time."""
        return isinstance(self.source, Chain) and not self.is_followed


def moment_in(plan: Plan, reader: Reader, history: History, time: float) -> Moment | None:
    """Return what `history` knows about the Unix time `time`, or None if it began later.

    Raises UnrestorablePointError if clocks disagree, and the errors of `Reader`.
    """
    dated = [Moment(entry, entry.record.revision, entry.backup.taken_at) for entry in history.usable_entries]
    backups = [moment for moment in dated if 0 < moment.time <= time]
    marked: list[Moment] = []
    failure: DamagedBackupError | WrongKeyError | None = None
    for chain in plan.chains_of(history):
        try:
            moment = _moment_in_chain(reader, chain, time)
        except UNUSABLE as error:
            failure = error
            continue
        # A chain that was joined from another history counts only from the start of this one.
        if moment is None or (not chain.is_in(history.name) and not backups):
            continue
        if moment.is_followed and chain.base and chain.base.backup.taken_at > time + MAX_DATE_SHIFT_SECONDS:
            # Either an earlier backup's clock was fast, or this job's was slow.
            raise _clocks_disagree(time, [*backups[-1:], moment])
        marked.append(moment)
    if followed := sorted((moment for moment in marked if moment.is_followed), key=lambda moment: moment.revision):
        if followed[-1].revision > min(moment.at_most for moment in followed):
            raise _clocks_disagree(time, [followed[0], followed[-1]])
        # A mark at exactly that time wins, so that a time which was printed for a state selects it.
        return min(followed, key=lambda one: (plan.at_revision(history, one.revision) is None, one.time != time))
    if failure is not None:
        raise failure
    # A backup that lacks writes which a chain had by then is not the last state, unless its date is given.
    reached = max((moment.revision for moment in marked), default=0)
    possible = (moment for moment in (*backups, *marked) if moment.revision >= reached or moment.time == time)
    last = max(possible, key=lambda moment: moment.time, default=None)
    if last and last.is_in_gap and any(one.time > time and one.revision == last.revision for one in dated):
        return last._replace(is_followed=True)  # Nothing was written while the job was away.
    return last


def _moment_in_chain(reader: Reader, chain: Chain, time: float) -> Moment | None:
    """Return the last mark of `chain` up to the Unix time `time`, or None if its marks begin later."""
    if chain.since > time:
        return None
    earlier = sum(segment.until < time for segment in chain.segments)
    if earlier == len(chain.segments):
        return Moment(chain, chain.last, chain.until) if chain.until else None
    segment = chain.segments[earlier]
    marks = reader.segment(segment).marks
    before = [mark for mark in marks if mark.time <= time]
    if not before:
        if segment.number == earlier or (segment.number == 1 and segment.after == chain.start):
            return None
        raise DamagedBackupError(f"the segment before {segment.path} is missing; choose a revision or another time")
    mark = before[-1]
    is_followed = time - mark.time <= _MAX_MARK_AGE_SECONDS or marks[len(before)].revision == mark.revision
    later = (one.revision for one in marks if one.time >= time + _CLOCK_TOLERANCE_SECONDS)
    return Moment(chain, mark.revision, mark.time, is_followed, next(later, math.inf))


def _clocks_disagree(time: float, moments: list[Moment]) -> UnrestorablePointError:
    claims = "; ".join(f"revision {moment.revision} of {format_time(moment.time)}" for moment in moments)
    return UnrestorablePointError(
        f"the backups' clocks disagree about {format_time(time)}: {claims}. Choose a revision"
    )
