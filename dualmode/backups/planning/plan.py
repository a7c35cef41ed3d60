"""Turn a listing into the states that can be restored, and the files that each needs. There is no I/O here.

Within a history, a backup is a point and a run of segments is a range of revisions. A route starts at a backup and
follows runs. Usually it has one run, of that backup's own chain. A run that lacks its own start, because a file is
damaged or missing, is joined to another route that ends within it. The newest backup is also joined to a run that goes
past it, as after a backup by hand, because users and roles come from a route's backup.

A plan trusts every file and join that it has not been told about. `Past` reads the ones that it is about to use, and
plans again without those that fail. Pruning reads nothing, and so keeps whatever a restore might need.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from dualmode.backups.errors import AmbiguousBackupsError, DamagedBackupError, NoBackupsError
from dualmode.backups.format.listing import Backup, RecordedBackup
from dualmode.backups.format.names import Record, SourceHealth
from dualmode.backups.format.segments import parse_renamed
from dualmode.backups.locations.interface import CHANGES_FOLDER, shell_word
from dualmode.backups.planning.chains import Chain, Run
from dualmode.backups.planning.histories import Histories, History
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.routes import Join, PastState, Route
from dualmode.backups.planning.selection import select_newest

#: Backups that start together are dated a second apart, so a date can be this far from the times of a chain.
MAX_DATE_SHIFT_SECONDS: Final = 10.0


class Interval(NamedTuple):
    """Consecutive revisions that can all be restored, and the Unix times of the first and the last one."""

    history: History
    first: int
    last: int
    since: float
    until: float


def _spans_of(routes: Iterable[Route]) -> list[tuple[int, int]]:
    """Return the first and the last revision of each span that the routes cover without a gap, in order."""
    spans: list[tuple[int, int]] = []
    for first, last in sorted((route.first, route.last) for route in routes):
        if spans and first <= spans[-1][1] + 1:
            spans[-1] = spans[-1][0], max(spans[-1][1], last)
        else:
            spans.append((first, last))
    return spans


class Plan:
    """The routes in one listing of a location."""

    def __init__(
        self,
        histories: Histories,
        unusable: Mapping[str, str],
        rejected: Collection[Join] = (),
        start: RecordedBackup | None = None,
    ) -> None:
        """Plan without the joins in `rejected` and the files in `unusable`, which has the problem for each name.

        With `start`, every route begins at that backup, and the chains of the other backups are joined to it.
        """
        self.start = start
        self.histories = histories
        self.unusable = unusable
        self._location = histories.listing.location
        self._rejected = rejected
        self._runs = [run for chain in histories.chains for run in chain.runs(unusable)]
        #: The routes of each history, the preferred one first.
        self.routes = {history: self._find_routes(history) for history in histories.by_name.values()}

    def _find_routes(self, history: History) -> list[Route]:
        entries = (entry for entry in history.usable_entries if self.start in (None, entry))
        intact = dict.fromkeys(entry for entry in entries if entry.backup.name not in self.unusable)
        routes, loose = [Route(entry) for entry in intact], []
        for run in self._runs:
            if run.chain.base and run.is_first and run.chain.base in intact:
                routes.append(Route(run.chain.base, (run,)))
            elif self._may_continue(run, history):
                loose.append(run)
        if sound := [entry for entry in intact if entry.record.health is SourceHealth.SOUND]:
            routes += self._continuations(Route(max(sound, key=self.histories.rank)), routes)
        for run in sorted(loose, key=lambda run: run.last):
            sources = [route for route in routes if run.after <= route.last <= run.last]
            if sources := [route for route in sources if Join(route, run) not in self._rejected]:
                # The newest backup is the best start, but only the earliest end reaches the run's first revisions.
                sources.sort(key=self._preference, reverse=True)
                chosen = dict.fromkeys((sources[0], min(sources, key=lambda route: route.last)))
                routes += [Route(source.entry, (*source.runs, run)) for source in chosen]
        return sorted(routes, key=self._preference, reverse=True)

    def _continuations(self, backup: Route, routes: list[Route]) -> list[Route]:
        """Return the routes from a backup along those runs of earlier backups that go further than its own chain."""
        reached = max(route.last for route in routes if route.entry == backup.entry)
        runs = (run for route in routes for run in route.runs if run.after <= backup.last and reached < run.last)
        return [Route(backup.entry, (run,)) for run in runs if Join(backup, run) not in self._rejected]

    def _preference(self, route: Route) -> tuple[tuple[bool, int, bool, float], int]:
        return self.histories.rank(route.entry), -len(route.runs)

    def _may_continue(self, run: Run, history: History) -> bool:
        """Return whether `run` may be joined to a route of `history`, if their writes agree."""
        if not run.until and run.after == run.last:
            return False
        own = self.histories.history_of_chain(run.chain)
        if own is None or own is history:
            return True
        # A job can follow a cluster through its recovery, while another job's backup begins the new history. A chain
        # that had ended by then has the writes which the recovery gave up.
        has_outlived = run.until > history.entries[0].backup.taken_at
        return has_outlived and history in self.histories.current and self._is_replaced_unasked(own)

    def _is_replaced_unasked(self, history: History) -> bool:
        """Return whether `history` is superseded although no operator has given up its last writes."""
        return history not in self.histories.current and not self.histories.is_given_up(history)

    def joins(self) -> Iterator[Join]:
        """Yield the joins on which the routes rely."""
        for routes in self.routes.values():
            yield from (join for route in routes if (join := route.join))

    def intervals(self) -> list[Interval]:
        """Return the revisions that the stored changes make restorable, oldest first within each history."""
        intervals: list[Interval] = []
        for history, routes in self.routes.items():
            for route in sorted((route for route in routes if route.runs), key=lambda route: route.first):
                interval = Interval(history, route.first, route.last, route.since, max(route.since, route.until))
                if intervals and intervals[-1].history is history and interval.first <= intervals[-1].last:
                    _, first, last, since, until = intervals.pop()
                    since, until = min(since, interval.since), max(until, interval.until)
                    interval = Interval(history, first, max(last, interval.last), since, until)
                intervals.append(interval)
        return intervals

    def broken_chains(self) -> dict[Chain, int]:
        """Return the chains that have a revision which no route reaches, each with the last revision before it."""
        reached = {chain: chain.start for chain in self.histories.chains}
        for history, routes in self.routes.items():
            spans = _spans_of(routes)
            for chain in self.chains_of(history):
                if begun_count := bisect_right(spans, reached[chain] + 1, key=lambda span: span[0]):
                    reached[chain] = max(reached[chain], spans[begun_count - 1][1])
        return {chain: revision for chain, revision in reached.items() if revision < chain.last}

    def chains_of(self, history: History) -> list[Chain]:
        """Return the chains that follow a backup of `history` or are joined to it, the latest first."""
        joined = {run.chain for route in self.routes[history] for run in route.runs}
        return [chain for chain in self.histories.chains if chain in joined or chain.is_in(history.name)]

    def last_revision(self, history: History) -> int:
        """Return the last revision that is known to have been stored for `history`, even if no route reaches it."""
        return max([history.tip.record.revision, *(chain.last for chain in self.chains_of(history))])

    def at_revision(self, history: History, revision: int, chain: Chain | None = None) -> PastState | None:
        """Return the state at `revision` by the preferred route, or None. With `chain`, it must end in that chain."""
        routes = [route for route in self.routes[history] if route.first <= revision <= route.last]
        entries = (entry for entry in history.usable_entries if entry.record.revision == revision)
        latest = max(entries, key=self.histories.rank, default=None)
        for route in routes:
            # Users and leases change without a revision, so only a job that was watching can replace a later backup.
            if route.runs or route.entry == latest:
                state = route.state_at(revision)
                if chain in (None, state.chain):
                    return state
        return None

    def newest(self, candidate: str = "") -> PastState:
        """Return the newest state. `candidate` names one of the backups that could be the newest.

        Raises the errors of `select_newest`, also if later writes are stored that no route reaches.
        """
        bridged = {join.run.chain.stem for join in self.joins()}
        bridged |= {backup.stem for history in self.histories.current for backup in self.overtaken_renamed(history)}
        try:
            backup = select_newest(self.histories, candidate, bridged)
        except NoBackupsError:
            self._check_for_lost_backups(0)
            raise
        history = next((one for one in self.histories.current if one.tip.backup == backup), None)
        if history is None or not history.usable_entries:  # An operator has chosen a doubtful candidate.
            record = Record(backup.stem, "", SourceHealth.UNKNOWN, 0, backup.revision)
            return PastState.of(history.tip if history else RecordedBackup(backup, record))
        revision = self.last_revision(history)
        state = self.at_revision(history, revision)
        if state is None:
            raise self.shortfall(history, revision)
        until = max(route.until for route in self.routes[history] if route.last == revision)
        self._check_for_lost_backups(revision)
        self._check_for_renamed_changes(history, revision)
        if not candidate:
            self._check_for_later_writes(history, max(until, backup.taken_at))
        return state._replace(time=until or None)

    def overtaken_renamed(self, history: History) -> list[Backup]:
        """Return the compressed or incomplete backups of `history` whose revision and date a chain has passed."""
        listing = self.histories.listing
        revisions = {one.stem: one.revision for one in listing.records if self.histories.name_of(one) == history.name}
        followed = [route for route in self.routes[history] if route.runs]
        return [
            backup
            for backup in listing.renamed
            if backup.stem in revisions
            and any(route.last >= revisions[backup.stem] and route.until > backup.taken_at for route in followed)
        ]

    def damage_in(self, history: History, after: int, revision: int) -> list[str]:
        """Return the problems of the unusable files of `history` that hold revisions from `after` to `revision`."""
        if not self.unusable:
            return []
        names = [backup.name for backup, record in history.entries if after <= record.revision <= revision]
        for chain in self.chains_of(history):
            names += [one.path for one in chain.segments if one.last > after and one.after < revision]
        return [self.unusable[name] for name in names if name in self.unusable]

    def shortfall(self, history: History, revision: int) -> DamagedBackupError:
        """Return the error for a stored `revision` that no route reaches."""
        earlier = (route for route in self.routes[history] if route.last <= revision)
        nearest = max(earlier, key=lambda route: route.last, default=None)
        causes = self.damage_in(history, nearest.last if nearest else 0, revision)
        cause = "; ".join(causes) or f"{self._location} lacks some of the changes up to revision {revision}"
        if nearest is None:
            return DamagedBackupError(f"{cause}, and its history has no earlier backup that is intact")
        state = nearest.state_at(nearest.last)
        if state.runs:
            return DamagedBackupError(
                f"{cause}. The nearest state that can be restored is {state}; "
                f"{self._command_for(state.revision)} chooses it",
                state.entry.backup.name,
            )
        return DamagedBackupError(
            f"{cause}. The newest intact backup is {state.entry.backup}, at revision {state.revision}; "
            f"{self._command_for(state.entry.backup.name)} chooses it",
            state.entry.backup.name,
        )

    def _command_for(self, point: int | str) -> str:
        return f"`dualmode restore {shell_word(self._location)} --to {point}`"

    def _check_for_lost_backups(self, revision: int) -> None:
        for chain in self.histories.chains:
            if chain.base is None and chain.last > revision and chain.segments[-1].number:
                raise DamagedBackupError(
                    f"{self._location} has changes up to revision {chain.last}, but not the backup {chain.stem} that "
                    f"they follow. Put it back, or choose an earlier point with {self._command_for('POINT')}"
                )

    def _check_for_renamed_changes(self, history: History, revision: int) -> None:
        stems = {record.stem for _, record in history.entries} | {chain.stem for chain in self.chains_of(history)}
        for name in self.histories.listing.changes:
            segment = parse_renamed(name)
            if segment and segment.stem in stems and segment.last > revision:
                raise DamagedBackupError(
                    f"{self._location.address_of(f'{CHANGES_FOLDER}/{name}')} has later changes than revision "
                    f"{revision}, but it is compressed or incomplete. Decompress it, wait for the copy to finish, or "
                    f"choose an earlier point with {self._command_for('POINT')}"
                )

    def _check_for_later_writes(self, history: History, time: float) -> None:
        """Raise if a cluster that `history` has replaced was still written to after the Unix time `time`."""
        joined = set(self.chains_of(history))
        for other in filter(self._is_replaced_unasked, self.routes):
            for chain in self.chains_of(other):
                if chain not in joined and chain.written_at > time + MAX_DATE_SHIFT_SECONDS:
                    raise AmbiguousBackupsError(
                        f"{self._location} has writes up to revision {chain.last} of {format_time(chain.written_at)}, "
                        f"which are later than {history.tip.backup.name} but not known to continue it. `dualmode "
                        f"backup accept {shell_word(self._location)} NAME` chooses between that backup and "
                        f"{other.tip.backup.name}, which they follow"
                    )

    def left_behind(self, state: PastState) -> list[History]:
        """Return the superseded histories with changes beyond `state` that no operator has given up."""
        replaced = filter(self._is_replaced_unasked, self.routes)
        return [history for history in replaced if history.later_segments and history.last_revision > state.revision]
