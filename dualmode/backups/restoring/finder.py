"""Find the state that a point in the past names, among the routes of one plan."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from dualmode.backups.errors import AmbiguousBackupsError, DamagedBackupError, UnrestorablePointError
from dualmode.backups.format.folded_snapshots import compacted_revision
from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.planning.chains import Chain
from dualmode.backups.planning.histories import History
from dualmode.backups.planning.plan import Plan
from dualmode.backups.planning.points import AtBackup, AtRevision, AtTime, Point, format_time
from dualmode.backups.planning.routes import PastState
from dualmode.backups.planning.selection import searched_histories
from dualmode.backups.restoring.comparer import Comparer
from dualmode.backups.restoring.moments import Moment, moment_in
from dualmode.backups.restoring.reader import UNUSABLE, Reader


class Finder:
    """One search. It reads what names do not show: marks, the history within a backup, and writes to compare."""

    def __init__(
        self,
        plan: Plan,
        plan_from: Callable[[RecordedBackup], Plan],
        reader: Reader,
        comparer: Comparer,
        compares_backups: bool,
    ) -> None:
        """Search `plan`. `plan_from` returns the confirmed plan whose routes all begin at one backup."""
        self._plan = plan
        self._plan_from = plan_from
        self._histories = plan.histories
        self._location = plan.histories.listing.location
        self._reader = reader
        self._comparer = comparer
        self._compares_backups = compares_backups

    def find(self, point: Point | None, candidate: str) -> PastState:
        """Return the state at `point`. See `Past.find` for the arguments and errors."""
        if point is None:
            return self._dated(self._unforked(self._plan.newest(candidate), is_newest=True))
        histories = searched_histories(self._histories, candidate)
        match point:
            case AtBackup(stem, revision):
                state = self._at_backup(histories, stem, revision)
            case AtRevision(revision):
                state = self._in_named_chain(histories[0], candidate, revision) or self._at_revision(
                    histories, revision
                )
            case AtTime(time):
                state = self._at_time(histories, time)
        return self._dated(state)

    def _unforked(self, state: PastState, is_newest: bool = False) -> PastState:
        if history := self._histories.by_name.get(state.entry.record.history):
            self._comparer.check_is_unforked(state, history, is_newest, self._compares_backups)
        return state

    def _at_backup(self, histories: list[History], stem: str, revision: int) -> PastState:
        for history in histories:
            for entry in history.entries:
                if entry.backup.stem == stem:
                    return self._built_from(history, entry, revision or entry.record.revision)
        raise UnrestorablePointError(self._histories.describe_missing(stem))

    def _built_from(self, history: History, entry: RecordedBackup, revision: int) -> PastState:
        """Return the state at `revision` from this backup. No other replaces it, because its users may differ."""
        if revision == entry.record.revision:
            return PastState.of(entry)
        if revision < entry.record.revision and self._oldest_revision(entry) <= revision:
            return PastState(entry, revision, None)
        routes = (route for route in self._plan.routes[history] if route.entry == entry)
        if states := [route.state_at(revision) for route in routes if route.first < revision <= route.last]:
            return states[0] if len({state.chain for state in states}) == 1 else self._unforked(states[0])
        # The usual plan joins a run only to the best backups, which change as others are added or found to be damaged.
        if state := self._plan_from(entry).at_revision(history, revision):
            return self._unforked(state)
        causes = "".join(f"{cause}. " for cause in self._plan.damage_in(history, entry.record.revision, revision))
        raise UnrestorablePointError(
            f"{causes}{entry.backup} does not lead to revision {revision}. With --to {revision}, other backups are "
            "searched too, whose users and roles may differ"
        )

    def _in_named_chain(self, history: History, candidate: str, revision: int) -> PastState | None:
        """Return the state in a chain of the earlier backup `candidate`, whatever writes the later ones have."""
        for chain in self._plan.chains_of(history):
            is_named = chain.base and chain.base.backup.name == candidate and chain.base != history.tip
            if is_named and (state := self._plan.at_revision(history, revision, chain)):
                return state
        return None

    def _at_revision(self, histories: list[History], revision: int) -> PastState:
        """Search the current histories, and then the superseded ones, which can have used the same revisions."""
        current = [history for history in histories if history in self._histories.current]
        superseded = [history for history in histories if history not in current]
        for group in (current, superseded):
            if found := [state for history in group if (state := self._revision_in(history, revision))]:
                return self._only(found, f"revision {revision}")
        nearest = [state for history in (*current, *superseded) for state in self._nearest_in(history, revision)]
        nearest.sort(key=lambda state: state.revision)
        earlier = [state for state in nearest if state.revision < revision]
        raise self._unrestorable(f"revision {revision}", earlier[-1:], nearest[len(earlier) :][:1])

    def _revision_in(self, history: History, revision: int) -> PastState | None:
        """Return the state at `revision` in one history, or None if it never stored that."""
        plan = self._plan
        exact = [entry for entry in history.usable_entries if entry.record.revision == revision]
        # The first backup with a revision has the users and leases that are nearest to that write.
        if intact := next((entry for entry in exact if entry.backup.name not in plan.unusable), None):
            return self._unforked(PastState.of(intact))
        if state := plan.at_revision(history, revision):
            return self._unforked(state)
        if (oldest := self._oldest_in_next_backup(history, revision)) and oldest.revision <= revision:
            return self._unforked(oldest._replace(revision=revision))
        # Another history may have the same revision, but that is no substitute for one that is damaged here.
        if exact or any(chain.start < revision <= chain.last for chain in plan.chains_of(history)):
            raise plan.shortfall(history, revision)
        later = [entry for entry in history.usable_entries if entry.record.revision > revision]
        if later and later[0].backup.name in plan.unusable and not later[0].record.is_prepared:
            raise DamagedBackupError(f"{plan.unusable[later[0].backup.name]}, and may have had revision {revision}")
        return None

    def _nearest_in(self, history: History, revision: int) -> list[PastState]:
        """Return the states to suggest for a `revision` that `history` never stored."""
        ends = [route.state_at(route.last) for route in self._plan.routes[history]]
        oldest = self._oldest_in_next_backup(history, revision)
        return [oldest, *ends] if oldest else ends

    def _oldest_in_next_backup(self, history: History, revision: int) -> PastState | None:
        """Return the oldest state in the first intact backup after `revision`. Later ones have compacted no less."""
        for entry in history.usable_entries:
            if entry.record.revision > revision and entry.backup.name not in self._plan.unusable:
                return PastState(entry, self._oldest_revision(entry), None)
        return None

    def _oldest_revision(self, entry: RecordedBackup) -> int:
        return compacted_revision(self._reader.snapshot(entry.backup).bbolt)

    def _at_time(self, histories: list[History], time: float) -> PastState:
        """Return the last state up to `time`, unless another history was being backed up around that time too."""
        moments = {one: moment for one in histories if (moment := moment_in(self._plan, self._reader, one, time))}
        later = [entry for history in histories for entry in history.usable_entries if entry.backup.taken_at > time]
        continuing = {entry.record.history for entry in later}
        latest = max((moment.time for moment in moments.values()), default=0)
        # A chain that two histories share counts once, for the later one.
        found = {
            moment: history
            for history, moment in moments.items()
            if moment.is_followed or history.name in continuing or moment.time == latest
        }
        states = [self._state_of(moment, history) for moment, history in found.items()]
        if len(found) > 1 or any(not moment.is_in_gap for moment in found):
            return self._only(states, format_time(time))
        following = sorted(later, key=lambda entry: entry.backup.taken_at)[:1]
        raise self._unrestorable(format_time(time), states, list(map(PastState.of, following)))

    def _state_of(self, moment: Moment, history: History) -> PastState:
        """Return the state from the files that recorded `moment`, or else from others that agree with them."""
        source, revision = moment.source, moment.revision
        entry = source.base if isinstance(source, Chain) else source
        state = None
        if entry and entry.record.revision == revision and entry.backup.name not in self._plan.unusable:
            state = PastState.of(entry)
        elif isinstance(source, Chain):
            state = self._plan.at_revision(history, revision, source)
        state = state or self._revision_in(history, revision)
        if state is None:
            raise self._plan.shortfall(history, revision)
        return state._replace(time=moment.time)

    def _dated(self, state: PastState) -> PastState:
        """Return `state` with `is_later` set, for printing."""
        (backup, record), time = state.entry, state.time
        if not state.runs:  # A backup is dated by its start, and another chain may know the state at that time.
            others = (
                one for one in self._histories.chains if one.is_in(record.history) and one.start < record.revision
            )
            return state._replace(is_later=time == backup.taken_at and any(one.until >= time for one in others))
        for chain in self._histories.chains:
            if (time, state.revision) == (chain.until, chain.last):
                # The last writes of a busy cluster follow the last mark.
                with suppress(*UNUSABLE):
                    if self._reader.segment(chain.segments[-1]).marks[-1].revision == chain.last:
                        return state
                return state._replace(is_later=True)
        return state

    def _listed(self, states: list[PastState]) -> str:
        return "; ".join(str(self._dated(state)) for state in states)

    def _only(self, found: list[PastState], point: str) -> PastState:
        if len(found) > 1:
            raise AmbiguousBackupsError(
                f"{len(found)} histories in {self._location} have a state for {point}: {self._listed(found)}"
            )
        return found[0]

    def _unrestorable(self, point: str, earlier: list[PastState], later: list[PastState]) -> UnrestorablePointError:
        advice = "" if later else ". If the cluster still runs, take a backup now, and choose a revision"
        return UnrestorablePointError(
            f"no backup in {self._location} has the state of {point}. The nearest that can be restored: "
            f"{self._listed([*earlier, *later]) or 'none'}{advice}"
        )
