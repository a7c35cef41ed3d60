"""Carry out the decisions of `decision.py` until this member has data with which it may run."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from dualmode import datadir
from dualmode.config.settings import MemberSettings, UnattendedSettings
from dualmode.edge.mux import MuxBuilder, text_route
from dualmode.errors import CorruptionError, DualmodeError, IncompleteDataError, PeerError, StorageError
from dualmode.http.routing import Mux
from dualmode.member.cluster.admission import Applicant, request_admission
from dualmode.member.cluster.opening import Opened
from dualmode.member.replica.data_dir_record import new_record, read_record, write_record
from dualmode.member.replica.open_member import Bootstrap
from dualmode.member.replica.start_checks import check_has_never_run
from dualmode.member.unattended import repairs
from dualmode.member.unattended.decision import (
    Abandon,
    Decision,
    Found,
    Join,
    Start,
    Wait,
    decide,
    has_quorum,
    is_beyond_size,
)
from dualmode.member.unattended.progress_record import read_progress
from dualmode.member.unattended.reporter import empty_report, report_route, starting_report
from dualmode.member.unattended.reports import REPORT_PATH, Report, State
from dualmode.member.unattended.surveyor import Surveyor
from dualmode.member.unattended.vote_floor import NO_FLOOR, VoteFloor
from dualmode.member.unattended.waiting import Waiting
from dualmode.peer.client import PeerClient
from dualmode.runtime import log
from dualmode.runtime.backoff import Backoff
from dualmode.runtime.directories import make_private_directory
from dualmode.status.metrics import Bindings
from dualmode.storage.directory_lock import lock_if_exists
from dualmode.storage.failures import classify
from dualmode.storage.wal.files import list_segments

if TYPE_CHECKING:
    from dualmode.member.unattended.restoring import Restorer

#: The pause between two surveys of a waiting member, which is longer once it has waited for a while.
SURVEY_SECONDS: Final = 0.25
LATE_SURVEY_SECONDS: Final = 2.0
_LATE_AFTER_SECONDS: Final = 20.0
#: The first and the longest pause before a failed restore is tried again.
_RESTORE_RETRY_SECONDS: Final = (2.0, 120.0)

#: Opens the data directory, or creates it from the given bootstrap.
Open = Callable[[Bootstrap], Awaitable[Opened]]

_log = log.get("member")


@dataclass(frozen=True, slots=True)
class Cleared:
    """Open data with which a member may take part in Raft, subject to `floor`."""

    data: Opened
    floor: VoteFloor


@contextmanager
def locked(data_dir: Path) -> Iterator[None]:
    """Create the data directory and reserve it for this process, even while it has no data. Raises `StorageError`."""
    try:
        make_private_directory(data_dir)
    except OSError as error:
        raise classify("create", data_dir, error) from error
    with lock_if_exists(data_dir):
        yield


class Starter:
    """The state of an unattended member between its runs. One instance serves all runs of a process."""

    def __init__(self, settings: MemberSettings, unattended: UnattendedSettings) -> None:
        """Raises `StartError` if the location of the backups is invalid."""
        self._settings = settings
        self.unattended = unattended
        self.empty = empty_report(settings)
        self.waiting = Waiting()
        #: The latest report on this member's data, or None if that has not been inspected or is being changed.
        self.own: Report | None = None
        self._known_urls: list[str] = []
        self._repaired_at = repairs.read_repairs(settings.data_dir)
        self._restorer: Restorer | None = None
        if unattended.restore_from:
            from dualmode.member.unattended import restoring  # deferred: few members need it

            self._restorer = restoring.Restorer(settings, unattended)
            self._restorer.discard()
        self._restore_backoff = Backoff(*_RESTORE_RETRY_SECONDS)
        self._restore_at = -math.inf
        self._waiting_since = 0.0

    def bindings(self) -> Bindings:
        """Return the metrics of waiting and repairs."""
        return {
            "dualmode_member_waiting": lambda: int(bool(self.waiting.reason)),
            "dualmode_recent_repairs": lambda: len(repairs.recent_repairs(self._repaired_at, time.time())),
        }

    def peer_mux(self) -> Mux:
        """Return the mux that serves peers until the member runs."""
        builder = MuxBuilder().path(REPORT_PATH.encode(), report_route(lambda: self.own))
        return builder.fallback(text_route(503, "the member is waiting to start\n")).build()

    def abandon(self, state: State, reason: str) -> None:
        """Stop using the data. It stays in place until a leader has given this member a new identity."""
        self.own = replace(self.own or self.empty, state=state, is_leader=False)
        self.waiting.reason = reason
        report = _log.error if state is State.DAMAGED else _log.warning
        report("this member's data cannot be used; it will be replaced automatically if possible", reason=reason)

    async def prepare(self, client: PeerClient, open_data: Open) -> Cleared:
        """Wait until this member may run, and return its open data. Raises errors that a repair would not cure."""
        surveyor = Surveyor(self.unattended.hosts, client)
        self._waiting_since = trio.current_time()
        if self.own is None and (cleared := await self._use_existing(surveyor, open_data)):
            return cleared
        bootstrap = await self._find_place(surveyor, client)
        return Cleared(await open_data(bootstrap), NO_FLOOR)

    async def _pause(self) -> None:
        is_late = trio.current_time() - self._waiting_since >= _LATE_AFTER_SECONDS
        await trio.sleep(LATE_SURVEY_SECONDS if is_late else SURVEY_SECONDS)

    async def _wait_forever(self, reason: str) -> NoReturn:
        while True:
            self.waiting.note(reason)
            await self._pause()

    async def _decide(self, surveyor: Surveyor, is_overdue: bool = False) -> Decision:
        own = self.own
        assert own is not None
        survey = await surveyor.survey(own, self._known_urls)
        listed = (member for report in (own, *survey.reports) for member in report.members)
        self._known_urls = [url for member in listed for url in member.peer_urls]
        return decide(own, survey, is_overdue)

    async def _use_existing(self, surveyor: Surveyor, open_data: Open) -> Cleared | None:
        """Open the existing data and wait for its witnesses. Return None if there is no usable data."""
        settings = self._settings
        if not list_segments(settings.wal_dir):
            self.own = self.empty
            try:
                check_has_never_run(settings.member_dir, settings.wal_dir)
            except StorageError as error:
                self.abandon(State.DAMAGED, str(error))
            return None
        try:
            datadir.identify(datadir.read_listing(settings.data_dir, settings.wal_dir))
            await self._refuse_needless_forcing(surveyor)
            data = await open_data(Bootstrap("", {}, ""))
        except (CorruptionError, IncompleteDataError) as error:
            self.abandon(State.DAMAGED, str(error))
            return None
        try:
            reached = read_progress(settings.member_dir)
            self.own = starting_report(self.empty, data.member, reached, settings.core.max_learners)
            decision = Start(NO_FLOOR) if data.is_forced else await self._await_witnesses(surveyor)
        except BaseException:
            data.member.close()
            raise
        if isinstance(decision, Start):
            self.waiting.reason = "the cluster has no leader, or this member is catching up"
            return Cleared(data, decision.floor)
        self.abandon(decision.state, decision.reason)
        with suppress(CorruptionError):
            data.member.close()
        return None

    async def _refuse_needless_forcing(self, surveyor: Surveyor) -> None:
        """Wait forever if --force-new-cluster would split a cluster that works without this member.

        The flag is also recorded as used. It would otherwise take effect whenever the leader is next missing, and the
        other members would give up their newer data for this member's.
        """
        member_dir = self._settings.member_dir
        record = read_record(member_dir) or new_record(None)
        if not self._settings.cluster.force_new_cluster or record.forced_new_cluster:
            return
        if has_quorum(await surveyor.survey(self.empty, ())):
            write_record(member_dir, replace(record, forced_new_cluster=True))
            await self._wait_forever("the other members had a quorum: start this member without --force-new-cluster")

    async def _await_witnesses(self, surveyor: Surveyor) -> Start | Abandon:
        assert self.own is not None
        self._known_urls = [url for member in self.own.members for url in member.peer_urls]
        deadline = trio.current_time() + self.unattended.witness_timeout_seconds
        while True:
            is_overdue = trio.current_time() >= deadline
            decision = await self._decide(surveyor, is_overdue)
            if isinstance(decision, Start) and is_overdue:
                _log.warning("starting without confirmation from the absent members: --cluster-witness-timeout is over")
            if isinstance(decision, Start | Abandon):
                return decision
            assert isinstance(decision, Wait)
            self.waiting.note(decision.reason)
            await self._pause()

    async def _find_place(self, surveyor: Surveyor, client: PeerClient) -> Bootstrap:
        """Wait until this member has founded a cluster or has been admitted to one."""
        if is_beyond_size(self.empty, self.unattended.hosts):
            size = self.empty.size
            await self._wait_forever(f"this member is surplus: its ordinal is not below --cluster-size {size}")
        previous: Decision | None = None
        while True:
            decision, bootstrap = await self._decide(surveyor), None
            if isinstance(decision, Join):
                bootstrap = await self._join(client, decision.leader)
            elif isinstance(decision, Found) and decision == previous:
                bootstrap = await self._found(surveyor, decision)
            elif isinstance(decision, Wait):
                self.waiting.note(decision.reason)
            if bootstrap is not None:
                self.own = None
                return bootstrap
            previous = decision
            await self._pause()

    async def _join(self, client: PeerClient, leader: Report) -> Bootstrap | None:
        own, settings, now = self.own, self._settings, time.time()
        assert own is not None
        recent = repairs.recent_repairs(self._repaired_at, now)
        if own.state is State.DAMAGED and repairs.delay_seconds(recent, now):
            self.waiting.note(f"delaying repair number {len(recent) + 1} within 24 hours: check this member's disk")
            return None
        applicant, problems = Applicant(own.name, own.peer_urls, leader.cluster_id, own.size), []
        for url in leader.peer_urls:
            try:
                joined = await request_admission(client, url, applicant)
                break
            except PeerError as error:
                problems.append(str(error))
        else:
            self.waiting.note(f"the leader {leader.name} has not admitted this member: {'; '.join(problems)}")
            return None
        self.own = None
        if own.state is not State.EMPTY:
            old = await trio.to_thread.run_sync(repairs.move_aside, settings.member_dir, settings.wal_dir)
            _log.warning("moved the old data aside; delete it when it is no longer needed", path=str(old))
        if own.state is State.DAMAGED:
            self._repaired_at = [*recent, now]
            repairs.write_repairs(settings.data_dir, self._repaired_at)
        _log.info("joining the cluster as a learner", member_id=f"{joined.member_id:x}", leader=leader.name)
        self.waiting.reason = "catching up with the cluster"
        return Bootstrap(own.name, {}, "", joined)

    async def _found(self, surveyor: Surveyor, decision: Found) -> Bootstrap | None:
        # With a random token, a member of an earlier cluster with the same names cannot pass for one of this cluster.
        bootstrap = Bootstrap(self.empty.name, {self.empty.name: self.empty.peer_urls}, secrets.token_hex())
        if self._restorer is not None and not await self._restore(self._restorer, bootstrap, surveyor, decision):
            return None
        _log.info("founding a new cluster", size=self.empty.size)
        return bootstrap

    async def _restore(self, restorer: Restorer, bootstrap: Bootstrap, surveyor: Surveyor, decision: Found) -> bool:
        """Install the newest backup, if there is any, and return whether the cluster may now be founded."""
        if trio.current_time() < self._restore_at:
            return False
        self.waiting.reason = "restoring the newest backup"
        try:
            has_backup = await restorer.stage(bootstrap, decision.needs_backup)
        except (DualmodeError, OSError) as error:
            self._restore_at = trio.current_time() + self._restore_backoff.next_delay_seconds()
            self.waiting.note(f"cannot restore the newest backup, and will not start empty instead: {error}")
            return False
        if await self._decide(surveyor) != decision:
            await trio.to_thread.run_sync(restorer.discard)
            return False
        if has_backup:
            self.own = None
            await trio.to_thread.run_sync(restorer.install)
        return True
