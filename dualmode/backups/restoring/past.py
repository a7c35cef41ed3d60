"""Find the state that a point in the past names, among the backups and chains of a location."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from dualmode.backups.catalogue import read_histories
from dualmode.backups.errors import (
    AmbiguousBackupsError,
    DamagedBackupError,
    NoBackupsError,
    UnrestorablePointError,
    WrongKeyError,
)
from dualmode.backups.format.folding import Folded, KeyCounts, Row, compacted_revision, live_rows, write_folded
from dualmode.backups.format.listing import Backup
from dualmode.backups.format.names import Record, SourceHealth
from dualmode.backups.format.segments import parse_renamed
from dualmode.backups.locations.interface import CHANGES_FOLDER, Location, Progress, no_progress
from dualmode.backups.planning.chains import Chain, group_chains
from dualmode.backups.planning.expiry import uncovered_chains
from dualmode.backups.planning.histories import History, RecordedBackup
from dualmode.backups.planning.points import AtBackup, AtRevision, AtTime, Point, format_time
from dualmode.backups.planning.reporting import command_for, describe_chain
from dualmode.backups.planning.selection import select_newest
from dualmode.backups.restoring.fetching import fetched
from dualmode.backups.restoring.replaying import Replayer
from dualmode.runtime.directories import make_private_directory
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.reader import BboltFile

_CHOOSE: Final = "choose an earlier point with `dualmode backup prepare --to`"
#: Backups that start together are dated a second apart. A date further ahead of its own chain comes from another clock.
_MAX_DATE_SHIFT_SECONDS: Final = 10.0


class PastState(NamedTuple):
    """A state that can be restored. `str()` describes it."""

    entry: RecordedBackup
    revision: int
    #: The Unix time at which the cluster had this state, if that is known.
    time: float | None
    #: The chain that leads from the backup to `revision`, if that is later.
    chain: Chain | None = None
    #: Whether it was recorded only after `time`, which can therefore select an earlier state.
    is_later: bool = False

    @classmethod
    def of(cls, entry: RecordedBackup) -> PastState:
        """Return the last state in a backup."""
        return cls(entry, entry.record.revision, entry.backup.taken_at)

    @classmethod
    def within(cls, chain: Chain, revision: int, time: float | None) -> PastState:
        """Return the state at a revision of a chain whose backup is present."""
        assert chain.base is not None, "the chain is in a history"
        return cls(chain.base, revision, time or None, chain if revision > chain.start else None)

    def __str__(self) -> str:
        when = "" if self.time is None else f"{', recorded after' if self.is_later else ' of'} {format_time(self.time)}"
        return f"revision {self.revision}{when}, from {self.entry.backup.name}{' and its changes' * bool(self.chain)}"


class _Moment(NamedTuple):
    """The last state of one history up to a time."""

    state: PastState
    #: Whether a continuous backup had stopped recording by that time.
    is_in_gap: bool
    #: Whether the history went on after that time.
    has_later: bool


class Past:
    """The states in one listing of a location. Use it in a `with` block, which removes its temporary files.

    The arguments and errors are those of `fetching.plaintext`.
    """

    def __init__(
        self, location: Location, identity: Path | None, scratch: Path | None = None, progress: Progress = no_progress
    ) -> None:
        self.location = location
        self.histories = read_histories(location)
        names = self.histories.listing.changes
        self.chains = group_chains(self.histories, names)
        self._renamed = {name: segment for name in sorted(names) if (segment := parse_renamed(name))}
        self.replayer = Replayer(location, identity, scratch, progress)
        self.progress = progress
        self._identity = identity
        self._scratch = scratch
        self._files = ExitStack()
        self._opened: tuple[Backup, BboltFile] | None = None

    def __enter__(self) -> Past:
        return self

    def __exit__(self, *_: object) -> None:
        self._files.close()

    def snapshot(self, backup: Backup) -> BboltFile:
        """Return the verified contents of `backup`. Opening another one closes it, to bound the disk space."""
        if self._opened is None or self._opened[0] != backup:
            self._close_snapshot()
            path = self._files.enter_context(fetched(backup, self._identity, self._scratch, self.progress))
            self._opened = backup, self._files.enter_context(open_mapped(path)).bbolt
        return self._opened[1]

    def _close_snapshot(self) -> None:
        self._opened = None
        self._files.close()

    def rows(self, state: PastState, ttls: dict[int, int] | None = None) -> Iterator[Row]:
        """Return the rows of the keys that exist in `state`, oldest first. `ttls` receives the chain's leases."""
        base = self.snapshot(state.entry.backup)
        if state.chain is None:
            return live_rows(base, state.revision, self.progress)
        return self.replayer.live_rows(base, state.chain, state.revision, {} if ttls is None else ttls)

    def write(self, state: PastState, revision: int, target: Path) -> KeyCounts:
        """Write `state` as a snapshot at `revision`, its own or a higher one, and count its keys."""
        ttls: dict[int, int] = {}
        base, is_whole = self.snapshot(state.entry.backup), state.revision == state.entry.record.revision
        folded = Folded(base, self.rows(state, ttls), ttls, is_whole, revision, revision > state.revision)
        return write_folded(folded, target, self.progress)

    @contextmanager
    def file(self, state: PastState) -> Iterator[Path]:
        """Yield a temporary snapshot of `state`, at its own revision."""
        with tempfile.TemporaryDirectory(prefix="dualmode-", dir=self._scratch) as directory:
            self.write(state, state.revision, path := Path(directory, "snapshot"))
            self._close_snapshot()
            yield path

    def chains_of(self, history: History) -> list[Chain]:
        """Return the chains whose backups are in `history`, the latest first."""
        return [chain for chain in self.chains if chain.is_in(history.name)]

    def find(self, point: Point | None, candidate: str = "") -> PastState:
        """Return the state at `point`, by default the newest. `candidate` names a backup of the history to search.

        If that is not the tip, a revision is taken from its own chain, even if a later backup has other writes there.
        Raises UnrestorablePointError, DamagedBackupError, AmbiguousBackupsError, and the errors of `select_newest`.
        """
        return self._dated(self._find(point, candidate))

    def _find(self, point: Point | None, candidate: str) -> PastState:
        if point is None:
            return self._newest(candidate)
        histories = self.searched(candidate)
        match point:
            case AtBackup(stem):
                for entry in (entry for history in histories for entry in history.entries):
                    if entry.backup.stem == stem:
                        return PastState.of(entry)
                raise UnrestorablePointError(
                    f"{self.location} has no backup {stem}; `dualmode backup list` shows the names"
                )
            case AtRevision(revision):
                for chain in self.chains_of(histories[0]) if candidate else ():
                    is_named = chain.base and chain.base.backup.name == candidate and chain.base != histories[0].tip
                    if is_named and chain.start < revision <= chain.reach:
                        return PastState.within(chain, revision, None)
                return self._at_revision(histories, revision)
            case AtTime(time):
                return self._at_time(histories, time)

    def _dated(self, state: PastState) -> PastState:
        """Return `state` with `is_later` set, for printing."""
        chain, (backup, record), time = state.chain, state.entry, state.time
        if chain is None:  # A backup is dated by its start, and another chain may know the state at that time.
            others = (one for one in self.chains if one.is_in(record.history) and one.start < record.revision)
            return state._replace(is_later=time == backup.taken_at and any(one.until >= time for one in others))
        if (time, state.revision) != (chain.until, chain.last):
            return state
        # The last writes of a busy cluster follow the last mark.
        with suppress(DamagedBackupError, WrongKeyError):
            return state._replace(is_later=self.replayer.read(chain.segments[-1]).marks[-1].revision < chain.last)
        return state._replace(is_later=True)

    def _listed(self, states: list[PastState]) -> str:
        return "; ".join(str(self._dated(state)) for state in states)

    def searched(self, candidate: str) -> list[History]:
        """Return the history of the backup `candidate`, or all histories. Raises if there are none."""
        if not self.histories.entries:
            select_newest(self.histories)  # It tells an empty location from an incomplete one.
        return [self.histories.history_of(candidate)] if candidate else list(self.histories.by_name.values())

    def furthest(self, history: History) -> list[Chain]:
        """Return the chains that have the last revision of `history`, if that is beyond its tip."""
        chains = [chain for chain in self.chains_of(history) if chain.last > history.tip.record.revision]
        return [chain for chain in chains if chain.last == max(one.last for one in chains)]

    def _newest(self, candidate: str) -> PastState:
        try:
            backup = select_newest(self.histories, candidate)
        except NoBackupsError:
            self._check_for_lost_backups(0)
            raise
        history = next((one for one in self.histories.current if one.tip.backup == backup), None)
        if history is None:  # An operator has chosen a doubtful candidate.
            return PastState.of(
                RecordedBackup(backup, Record(backup.stem, backup.stem, SourceHealth.UNKNOWN, 0, backup.revision))
            )
        self.check_uncovered_chains(history)
        if chains := self.furthest(history):
            chain = self._unbroken(chains, chains[0].last)
            self._check_is_unforked(chain, history, chain.last)
            state = PastState.within(chain, chain.last, chain.until)
        else:
            idle = (chain.until for chain in self.chains if chain.base == history.tip)
            state = PastState.of(history.tip)._replace(time=max([backup.taken_at, *idle]))
        self._check_for_lost_backups(state.revision)
        self._check_for_renamed_changes(history, state.revision)
        return state

    def check_uncovered_chains(self, history: History, reads_tip: bool = True) -> None:
        """Raise UnrestorablePointError if a backup has other writes than a chain that it was never compared with.

        Without `reads_tip`, only the samples of the backups' records are compared.
        """
        tip = history.tip
        for chain in uncovered_chains(self.histories, history):
            later = (record for _, record in usable_entries(history) if record.revision > chain.start)
            with suppress(WrongKeyError):  # The job may have been restarted with another key.
                if self.replayer.contradicts_backups(chain, later):
                    raise self._forked(chain, chain.last)
            if reads_tip and tip.record.revision > chain.start:
                if self._scratch:
                    make_private_directory(self._scratch)
                with suppress(DamagedBackupError, WrongKeyError):  # A restore that needs the file reports these.
                    revision = min(chain.last, tip.record.revision)
                    if self.replayer.contradicts_snapshot(chain, self.snapshot(tip.backup), revision):
                        self._close_snapshot()
                        raise self._forked(chain, chain.last)
        self._close_snapshot()  # The caller may empty the scratch directory.

    def _check_for_renamed_changes(self, history: History, revision: int) -> None:
        stems = {record.stem for _, record in history.entries}
        for name, segment in self._renamed.items():
            if segment.stem in stems and segment.last > revision:
                raise DamagedBackupError(
                    f"{self.location.address_of(f'{CHANGES_FOLDER}/{name}')} has later changes than revision "
                    f"{revision}, but it is compressed or incomplete. Decompress it, wait for the copy to finish, or "
                    f"{_CHOOSE}"
                )

    def _check_for_lost_backups(self, revision: int) -> None:
        for chain in self.chains:
            if chain.base is None and chain.last > revision and chain.segments[-1].number:
                raise DamagedBackupError(
                    f"{self.location} has changes up to revision {chain.last}, but not the backup "
                    f"{chain.segments[0].stem} that they follow. Put it back, or {_CHOOSE}"
                )

    def _unbroken(self, chains: list[Chain], revision: int) -> Chain:
        best = max(chains, key=lambda chain: min(chain.reach, revision))
        if best.reach < revision:
            raise DamagedBackupError(
                f"{self.location} lacks some of the changes up to revision {revision}. The nearest state that can be "
                f"restored is {PastState.within(best, best.reach, None)}; {_CHOOSE}"
            )
        return best

    def _check_is_unforked(self, chain: Chain, history: History, revision: int) -> None:
        """Raise if the cluster was set back without a new epoch, so that the same revisions have two sets of writes."""
        records = (record for _, record in usable_entries(history) if chain.start < record.revision <= chain.last)
        if self.replayer.contradicts_backups(chain, records):
            raise self._forked(chain, revision)
        for other in self.chains_of(history):
            if other is not chain and self.replayer.contradicts_chain(chain, other):
                raise self._forked(min(chain, other, key=lambda one: (one.start, one.segments[0].stem)), revision)

    def _forked(self, chain: Chain, revision: int) -> UnrestorablePointError:
        return UnrestorablePointError(
            f"{self.location} has different writes for the revisions after {chain.start}, so the cluster must have "
            f"been wiped or set back: {describe_chain(chain)} contradict a later backup or its changes. To return to "
            f"them, run {command_for(chain, revision)}. For the later data, give --to a time or the name of a backup"
        )

    def _at_revision(self, histories: list[History], revision: int) -> PastState:
        """Search the current histories, and then the superseded ones, which can have used the same revisions."""
        nearest: list[PastState] = []
        current = [history for history in histories if history in self.histories.current]
        for group in (current, [history for history in histories if history not in current]):
            if found := [state for history in group if (state := self._revision_in(history, revision, nearest))]:
                return self._only(found, f"revision {revision}")
        nearest.sort(key=lambda state: state.revision)
        earlier = [state for state in nearest if state.revision < revision]
        raise self._unrestorable(f"revision {revision}", [*earlier[-1:], *nearest[len(earlier) :][:1]])

    def _revision_in(self, history: History, revision: int, nearest: list[PastState]) -> PastState | None:
        """Return the state at `revision` in one history. If there is none, add those that it has to `nearest`."""
        entries, chains = usable_entries(history), self.chains_of(history)
        # A later backup has compacted at least as much.
        following = next((entry for entry in entries if entry.record.revision >= revision), None)
        if following and following.record.revision == revision:
            self._check_agrees(following, uncovered_chains(self.histories, history), revision)
            return PastState.of(following)
        chain = next((chain for chain in chains if chain.start < revision <= chain.reach), None)
        # A chain has the users and leases of its time. But one that ends before the next backup may be a dead end.
        if following and (chain is None or chain.last < following.record.revision):
            if (oldest := compacted_revision(self.snapshot(following.backup))) <= revision:
                self._check_agrees(following, chains, revision)
                return PastState(following, revision, None)
            nearest.append(PastState(following, oldest, None))
        if chain is not None:
            self._check_is_unforked(chain, history, revision)
            return PastState.within(chain, revision, None)
        nearest += [*map(PastState.of, entries), *(PastState.within(one, one.reach, None) for one in chains)]
        return None

    def _check_agrees(self, entry: RecordedBackup, chains: list[Chain], revision: int) -> None:
        """Raise if one of `chains` has `revision` too, but with other writes than the backup."""
        for chain in (chain for chain in chains if chain.start < revision <= chain.reach):
            if self.replayer.contradicts_snapshot(chain, self.snapshot(entry.backup), revision):
                raise self._forked(chain, revision)

    def _at_time(self, histories: list[History], time: float) -> PastState:
        """Return the last state up to `time`, unless another history was being backed up around that time too."""
        found = [one for history in histories if (one := self._time_in(history, time))]
        later = (entry for history in histories for entry in usable_entries(history) if _taken_at(entry) > time)
        following = [PastState.of(entry) for entry in sorted(later, key=_taken_at)[:1]]
        latest = max((one.state.time or 0 for one in found), default=0)
        found = [one for one in found if one.has_later or one.state.time == latest]
        if len(found) == 1 and not found[0].is_in_gap:
            state = found[0].state
            if state.chain is not None:
                self._unbroken([state.chain], state.revision)
            return state
        if len(found) > 1:
            self._only([one.state for one in found], format_time(time))
        raise self._unrestorable(format_time(time), [*(one.state for one in found), *following])

    def _time_in(self, history: History, time: float) -> _Moment | None:
        entries = usable_entries(history)
        has_later = any(_taken_at(entry) > time for entry in entries)
        covered: list[tuple[PastState, float]] = []
        moments = [_Moment(PastState.of(entry), False, has_later) for entry in entries if _taken_at(entry) <= time]
        for chain in self.chains_of(history):
            if chain.since <= time and (bracket := self.replayer.bracket(chain, time)):
                state = PastState.within(chain, bracket.mark.revision, bracket.mark.time)
                if bracket.is_covered and _taken_at(state.entry) > time + _MAX_DATE_SHIFT_SECONDS:
                    # Either an earlier backup's clock was fast, or this job's was slow.
                    earlier = [PastState.of(entry) for entry in entries if _taken_at(entry) <= time]
                    raise _clocks_disagree(time, [*earlier[-1:], state])
                moments.append(_Moment(state, True, has_later))
                covered += [(state, bracket.at_most)] * bracket.is_covered
        if not covered:
            # A backup that lacks writes which a chain had by then is not the last state, unless its date is given.
            reached = max((moment.state.revision for moment in moments if moment.is_in_gap), default=0)
            moments = [moment for moment in moments if moment.state.revision >= reached or moment.state.time == time]
            return max(moments, key=lambda moment: moment.state.time or 0, default=None)
        states = sorted((state for state, _ in covered), key=lambda state: state.revision)
        if states[-1].revision > min(at_most for _, at_most in covered):
            raise _clocks_disagree(time, [states[0], states[-1]])
        # A mark at exactly that time wins, so that a time which was printed for a state selects it.
        preferred = sorted(states, key=lambda state: state.time != time)
        intact = (state for state in preferred if state.chain is None or state.chain.reach >= state.revision)
        return _Moment(next(intact, states[0]), False, True)

    def _only(self, found: list[PastState], point: str) -> PastState:
        if len(found) > 1:
            raise AmbiguousBackupsError(
                f"{len(found)} histories in {self.location} have a state for {point}: {self._listed(found)}"
            )
        return found[0]

    def _unrestorable(self, point: str, nearest: list[PastState]) -> UnrestorablePointError:
        return UnrestorablePointError(
            f"no backup in {self.location} has the state of {point}. The nearest that can be restored: "
            f"{self._listed(nearest) or 'none'}"
        )


def usable_entries(history: History) -> list[RecordedBackup]:
    """Return the backups of `history` whose member was not corrupt, by revision."""
    entries = (entry for entry in history.entries if entry.record.health is not SourceHealth.CORRUPT)
    return sorted(entries, key=lambda entry: entry.record.revision)


def _clocks_disagree(time: float, states: list[PastState]) -> UnrestorablePointError:
    return UnrestorablePointError(
        f"the backups' clocks disagree about {format_time(time)}: {'; '.join(map(str, states))}. Choose a revision"
    )


def _taken_at(entry: RecordedBackup) -> float:
    return entry.backup.taken_at
