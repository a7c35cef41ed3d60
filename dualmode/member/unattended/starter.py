"""Carry out the decisions of `decision.py` until this member has data with which it may run."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from dualmode import datadir
from dualmode.config.settings import MemberSettings, UnattendedSettings
from dualmode.errors import (
    CorruptionError,
    DivergedError,
    DualmodeError,
    IncompleteDataError,
    OtherHistoryError,
    PeerError,
    StorageError,
    reason_of,
)
from dualmode.member.cluster.admission import Applicant, request_admission
from dualmode.member.cluster.opening import Opened, open_data
from dualmode.member.replica.open_member import Bootstrap
from dualmode.member.replica.start_checks import check_has_never_run
from dualmode.member.server import MemberServer
from dualmode.member.unattended import advice, forcing, repairs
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
    is_waived,
    with_waiver,
)
from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.overrides import Override
from dualmode.member.unattended.reporter import starting_report
from dualmode.member.unattended.reports import Forcing, LogEnd, Report, State, Survey
from dualmode.member.unattended.standing import Standing
from dualmode.member.unattended.supervisor import Supervisor
from dualmode.member.unattended.surveyor import Surveyor
from dualmode.peer.client import PeerClient
from dualmode.runtime import log
from dualmode.runtime.backoff import Backoff
from dualmode.runtime.directories import make_private_directory
from dualmode.runtime.garbage_collection import collect_all_garbage
from dualmode.serving import Serving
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
_NOTHING_TO_START: Final = "this member has no usable data to start with"

_log = log.get("member")


@contextmanager
def _locked(data_dir: Path) -> Iterator[None]:
    """Create the data directory and reserve it for this process, even while it has no data. Raises `StorageError`."""
    try:
        make_private_directory(data_dir)
    except OSError as error:
        raise classify("create", data_dir, error) from error
    with lock_if_exists(data_dir):
        yield


class UnattendedStarter:
    """The `Starter` of a member with --cluster-hosts."""

    def __init__(self, settings: MemberSettings, unattended: UnattendedSettings) -> None:
        """Raises `StartError` if the location of the backups is invalid."""
        self._settings = settings
        self._unattended = unattended
        self._standing = Standing(settings, unattended)
        self._waiting = self._standing.waiting
        self.explanation = self._waiting.explanation
        self.addresses = self._standing.hosts
        #: The evidence of the data that `prepare` has last returned.
        self._evidence: Evidence | None = None
        self._known_urls: list[str] = []
        self._restorer: Restorer | None = None
        if unattended.restore_from:
            from dualmode.member.unattended import restoring  # deferred: few members need it

            self._restorer = restoring.Restorer(settings, unattended)
        self._restore_backoff = Backoff(*_RESTORE_RETRY_SECONDS)
        self._restore_at = -math.inf
        self._waiting_since = 0.0

    async def conduct(self, run_once: Callable[[], Awaitable[None]]) -> NoReturn:
        """Run the member, and run it again whenever it was removed or its data has become unusable."""
        with _locked(self._settings.data_dir):
            self._standing.repaired_at = repairs.read_repairs(self._settings.data_dir)
            if self._restorer is not None:
                self._restorer.discard()
            while True:
                try:
                    await run_once()
                except* (CorruptionError, DivergedError, OtherHistoryError) as errors:
                    self._standing.abandon(State.DAMAGED, reason_of(errors))
                else:
                    self._standing.abandon(State.REMOVED, "this member was removed from the cluster")
                collect_all_garbage()  # A cursor of the last run would keep RocksDB's lock on the store's path.

    @asynccontextmanager
    async def serving_probes(self, serving: Serving) -> AsyncIterator[None]:
        """Respond to probes with the reason for the wait, until the member is ready or the block ends."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._standing.serve_probes, serving)
            yield
            nursery.cancel_scope.cancel()

    async def prepare(self, serving: Serving, client: PeerClient) -> Opened:
        """Wait until this member may run, and return its open data. Raises errors that a repair would not cure."""
        surveyor, self._waiting_since = Surveyor(self.addresses, client), trio.current_time()
        for override in Override:
            override.discard(self._settings.data_dir, "it was created before this wait")
        with ExitStack() as on_failure:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serving.run_interim_peers, self._standing.peer_mux())
                data = await self._use_existing(surveyor, client) if self._standing.own is None else None
                if data is None:
                    data = await self._use_new(surveyor, client)
                on_failure.callback(data.member.close)
                nursery.cancel_scope.cancel()
            on_failure.pop_all()
        return data

    def supervise(self, member: MemberServer, data: Opened) -> Supervisor:
        """Return the supervisor of the run that begins with `data`."""
        assert self._evidence is not None
        return Supervisor(self._settings, member, data.data_dirs, self._standing, self._evidence)

    def _describe(self, data: Opened) -> Report:
        return starting_report(self._standing.empty, data.member, data.data_dirs, self._settings.core.max_learners)

    async def _pause(self) -> None:
        is_late = trio.current_time() - self._waiting_since >= _LATE_AFTER_SECONDS
        await trio.sleep(LATE_SURVEY_SECONDS if is_late else SURVEY_SECONDS)

    async def _wait_forever(self, surveyor: Surveyor, reason: str) -> NoReturn:
        while True:
            self._waiting.note(reason)
            await self._pause()
            await self._survey(surveyor)

    async def _survey(self, surveyor: Surveyor) -> tuple[Report, Survey]:
        own = self._standing.own
        assert own is not None
        urls = [url for member in own.members for url in member.peer_urls]
        survey = await surveyor.survey(own, [*urls, *self._known_urls])
        self._known_urls = [url for report in survey.reports for member in report.members for url in member.peer_urls]
        self._waiting.observe(own, survey)
        return own, survey

    async def _inspect(self) -> Report:
        with lock_if_exists(self._settings.member_dir):
            return await trio.to_thread.run_sync(forcing.inspect_data, self._settings, self._standing.empty)

    async def _use_existing(self, surveyor: Surveyor, client: PeerClient) -> Opened | None:
        """Open the existing data and wait for its witnesses. Return None if there is no usable data."""
        settings, standing = self._settings, self._standing
        if not list_segments(settings.wal_dir):
            standing.own = standing.empty
            try:
                check_has_never_run(settings.member_dir, settings.wal_dir)
            except StorageError as error:
                standing.abandon(State.DAMAGED, str(error))
            return None
        try:
            datadir.identify(datadir.read_listing(settings.data_dir, settings.wal_dir))
            if forcing.is_flag_pending(settings) and (accepted := await self._confirm_forcing(surveyor)) is not None:
                with lock_if_exists(settings.member_dir):
                    await trio.to_thread.run_sync(forcing.save_record, settings, standing.empty, accepted)
            data = await open_data(settings, client, Bootstrap("", {}, ""))
        except (CorruptionError, IncompleteDataError) as error:
            standing.own = None
            with suppress(DualmodeError):
                standing.own = await self._inspect()
            standing.abandon(State.DAMAGED, str(error))
            return None
        try:
            defect = await self._clear(surveyor, data)
        except BaseException:
            data.member.close()
            raise
        if defect is None:
            self._waiting.reason = "the cluster has no leader, or this member is catching up"
            return data
        standing.abandon(defect.state, defect.reason)
        with suppress(CorruptionError):
            data.member.close()
        return None

    async def _confirm_forcing(self, surveyor: Surveyor) -> LogEnd | None:
        """Wait while --force-new-cluster would do avoidable damage, and return the longest log that it replaces.

        Returns None if the flag is refused, and records it as used. It would otherwise take effect as soon as the
        better member is missing for a moment, and the other members would give up their newer data for this member's.
        """
        settings, standing, inspected = self._settings, self._standing, await self._inspect()
        inspected = Evidence(settings.member_dir, inspected).added_to(inspected)
        standing.own = replace(inspected, is_forcing=True)
        own, survey = await self._survey(surveyor)
        while not has_quorum(survey) and (better := forcing.better_survivor(own, survey)) is None:
            if not any(report.is_forcing for report in forcing.survivors(own, survey)):
                return own.log_end
            await self._pause()  # The other one yields, unless it missed this member and has gone ahead.
            own, survey = await self._survey(surveyor)
        standing.own = inspected
        forcing.set_flag_used(settings, True)
        if has_quorum(survey):
            reason = "the other members had a quorum: start this member without --force-new-cluster"
            await self._wait_forever(surveyor, reason)
        assert better is not None
        while not has_quorum(survey) and not is_waived(own, survey):
            if Override.FORCE.take(settings.data_dir):
                standing.own = replace(inspected, is_forcing=True)
                return max(report.log_end for report in (own, better, *forcing.survivors(own, survey)))
            self._waiting.note(advice.longer_log_visible(better))
            await self._pause()
            own, survey = await self._survey(surveyor)
        return None

    async def _clear(self, surveyor: Surveyor, data: Opened) -> Abandon | None:
        """Wait until the open data may be used, or return why it must not be."""
        standing, own = self._standing, self._describe(data)
        evidence = self._evidence = Evidence(self._settings.member_dir, own)
        evidence.forget_unfinished_forcing(own)
        standing.own = evidence.added_to(own)
        if data.is_forced:
            return None
        deadline = trio.current_time() + self._unattended.witness_timeout_seconds
        while True:
            own, survey = await self._survey(surveyor)
            if not with_waiver(own, survey, is_told=True).has_waived:
                Override.START.discard(self._settings.data_dir, "absent members are not what this member waits for")
            is_told = Override.START.take(self._settings.data_dir) or trio.current_time() >= deadline
            own = with_waiver(own, survey, is_told)
            if own.has_waived:
                _log.warning("no longer waiting for absent members to confirm this member's data")
            decision = decide(own, survey)
            if isinstance(decision, Abandon):
                return decision
            if isinstance(decision, Start):
                evidence.floor, evidence.lacks_witnesses = decision.floor, own.has_waived
                await evidence.set_pair(decision.pair)
                standing.own = evidence.added_to(own)
                return None
            assert isinstance(decision, Wait)
            self._waiting.note(decision.reason)
            await self._pause()

    async def _use_new(self, surveyor: Surveyor, client: PeerClient) -> Opened:
        """Found or join a cluster, and return the new data."""
        bootstrap, record = await self._find_place(surveyor, client)
        data = await open_data(self._settings, client, bootstrap)
        try:
            Override.START.discard(self._settings.data_dir, _NOTHING_TO_START)  # It must not end a later wait.
            self._evidence = Evidence(self._settings.member_dir, self._describe(data))
            # Without the record, this member could not tell its cluster from one that was forced separately.
            await self._evidence.adopt(record)
        except BaseException:
            data.member.close()
            raise
        return data

    async def _find_place(self, surveyor: Surveyor, client: PeerClient) -> tuple[Bootstrap, Forcing | None]:
        """Wait until this member has founded a cluster or has been admitted to one, which may have been forced."""
        if is_beyond_size(self._standing.empty, self._unattended.hosts):
            size = self._standing.empty.size
            reason = f"this member is surplus: its ordinal is not below --cluster-size {size}"
            await self._wait_forever(surveyor, reason)
        previous: Decision | None = None
        discards_newer = False
        while True:
            Override.START.discard(self._settings.data_dir, _NOTHING_TO_START)
            discards_newer = Override.JOIN.take(self._settings.data_dir) or discards_newer
            decision, bootstrap = decide(*await self._survey(surveyor), discards_newer), None
            if isinstance(decision, Join):
                bootstrap = await self._join(client, decision.leader)
            elif isinstance(decision, Found) and decision == previous:
                bootstrap = await self._found(surveyor, decision)
            elif isinstance(decision, Wait):
                self._waiting.note(decision.reason)
            if bootstrap is not None:
                self._standing.own = None
                return bootstrap, decision.leader.forcing if isinstance(decision, Join) else None
            previous = decision
            await self._pause()

    async def _join(self, client: PeerClient, leader: Report) -> Bootstrap | None:
        own, settings, now = self._standing.own, self._settings, time.time()
        assert own is not None
        recent = repairs.recent_repairs(self._standing.repaired_at, now)
        if own.state is State.DAMAGED and repairs.delay_seconds(recent, now):
            self._waiting.note(f"delaying repair number {len(recent) + 1} within 24 hours: check this member's disk")
            return None
        applicant, problems = Applicant(own.name, own.peer_urls, leader.cluster_id, own.size, own.token), []
        for url in leader.peer_urls:
            try:
                joined = await request_admission(client, url, applicant)
                break
            except PeerError as error:
                problems.append(str(error))
        else:
            self._waiting.note(f"the leader {leader.name} has not admitted this member: {'; '.join(problems)}")
            return None
        self._standing.own = None
        if own.state is not State.EMPTY:
            old = await trio.to_thread.run_sync(repairs.move_aside, settings.member_dir, settings.wal_dir)
            _log.warning("moved the old data aside; delete it when it is no longer needed", path=str(old))
        if own.state is State.DAMAGED:
            self._standing.repaired_at = [*recent, now]
            repairs.write_repairs(settings.data_dir, self._standing.repaired_at)
        _log.info("joining the cluster as a learner", member_id=f"{joined.member_id:x}", leader=leader.name)
        self._waiting.reason = "catching up with the cluster"
        return Bootstrap(own.name, {}, "", joined)

    async def _found(self, surveyor: Surveyor, decision: Found) -> Bootstrap | None:
        # With a random token, a member of an earlier cluster with the same names cannot pass for one of this cluster.
        empty = self._standing.empty
        bootstrap = Bootstrap(empty.name, {empty.name: empty.peer_urls}, secrets.token_hex())
        if self._restorer is not None and not await self._restore(self._restorer, bootstrap, surveyor, decision):
            return None
        _log.info("founding a new cluster", size=empty.size)
        return bootstrap

    async def _restore(self, restorer: Restorer, bootstrap: Bootstrap, surveyor: Surveyor, decision: Found) -> bool:
        """Install the newest backup, if there is any, and return whether the cluster may now be founded."""
        if trio.current_time() < self._restore_at:
            return False
        self._waiting.reason = "restoring the newest backup"
        try:
            has_backup = await restorer.stage(bootstrap, decision.needs_backup)
        except (DualmodeError, OSError) as error:
            self._restore_at = trio.current_time() + self._restore_backoff.next_delay_seconds()
            self._waiting.note(f"cannot restore the newest backup, and will not start empty instead: {error}")
            return False
        if decide(*await self._survey(surveyor)) != decision:
            await trio.to_thread.run_sync(restorer.discard)
            return False
        if has_backup:
            self._standing.own = None
            await trio.to_thread.run_sync(restorer.install)
        return True
