"""What must hold for the job's loss, and for `backup list`, `backup check` and a restore."""

from __future__ import annotations

import math
import time
from collections import Counter
from typing import NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.catalogue import read_histories
from dualmode.backups.errors import NoBackupsError
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.planning.plan import MAX_DATE_SHIFT_SECONDS
from dualmode.backups.planning.points import AtRevision, AtTime, parse_point
from dualmode.backups.restoring.freshness import check
from dualmode.backups.restoring.past import Past
from dualmode.errors import DualmodeError
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.disk_space import reserve_bytes
from dualmode.storage.leases import decode_lease
from tests.campaigns.backups.cluster import ttl_of
from tests.campaigns.backups.world import DISK_BYTES, LASTING_LAG_SECONDS, UNIX_SECONDS

#: The loss may exceed the interval between uploads by this much: 15 s with the default interval.
MARGIN_SECONDS = 5
#: How long the job may take to notice a lag, and how often it repeats its warning.
_NOTICE_SECONDS = 2.5
_WARNING_SECONDS = 60


class Restored(NamedTuple):
    """The contents of a restored snapshot, and the lives that have had exactly its keys."""

    rows: list
    auth_revision: int
    lives: list


def read_rows(bbolt):
    return [(name, mvccpb.KeyValue.FromString(value)) for name, value in bbolt.items(b"key")]


class Checks:
    """The checks of one seed. Only a fault that explains a failure excuses it."""

    def __init__(self, world):
        self._world = world
        #: The loss is bounded from this time on.
        self.healthy_from = 0.0
        #: Whether any file has been damaged, and whether that was since the last backup that is known to be intact.
        self.has_damage = self.has_recent_damage = False
        #: The last write of each life that the location has ever held, and the last that an operator has given up.
        self._promised, self.dismissed = Counter(), Counter()
        #: The last write of each life as of the recovery that gave it up, and the time of the last such recovery.
        self._given_up, self._recovered_at = Counter(), 0.0
        #: Since the last choice, the last write that a restore may have of each life whose later ones were rejected.
        self._chosen = {}

    def note_damage(self):
        self.has_damage = self.has_recent_damage = True

    def loss_seconds(self, revision):
        """Return the age of the running cluster's first own write after `revision`."""
        now, life = self._world.now, self._world.server.life
        return now - life.written_at.get(max(revision, life.first_revision) + 1, now)

    def check_job(self, job):
        """The job keeps up or says so, and leaves the member its space."""
        world = self._world
        loss_seconds = self.loss_seconds(world.stored_revisions[world.server.life])
        if world.now >= self.healthy_from:
            assert loss_seconds <= world.upload_seconds + MARGIN_SECONDS, f"the loss is {loss_seconds:.1f} s"
            assert "behind" not in job.status, f"a false alarm: {job.status}"
        excess_seconds = min(loss_seconds, world.now - job.started_at) - world.upload_seconds - _NOTICE_SECONDS
        if job.is_alive and excess_seconds > MARGIN_SECONDS:
            assert world.now - job.logged_lag_at <= _WARNING_SECONDS + _NOTICE_SECONDS, "the lag is not logged"
        if job.is_alive and excess_seconds > LASTING_LAG_SECONDS:
            assert "behind" in job.status, f"the lag is not in the status: {job.status}"
        assert world.free_bytes() > reserve_bytes(DISK_BYTES, DISK_BYTES), "the member has no space"

    def open(self):
        return Past(self._world.location, self._world.identity)

    def restore(self, past, state):
        """Write the snapshot that a restore loads, and compare it with the model."""
        with past.file(state) as path, open_mapped(path) as mapped:
            rows = read_rows(mapped.bbolt)
            leases = [decode_lease(value) for _, value in mapped.bbolt.items(b"lease")]
            auth_revision = int.from_bytes(dict(mapped.bbolt.items(b"auth"))[b"authRevision"])
        keys = {kv.key: kv for _, kv in rows if kv.key}
        lives = [life for life in self._world.lives if life.states.get(state.revision) == keys]
        assert lives, f"{state} differs from the model"
        ttls = {lease.lease_id: lease.ttl_seconds for lease in leases}
        assert all(ttls.get(kv.lease) == ttl_of(kv.lease) for kv in keys.values() if kv.lease), f"{state} lacks a lease"
        self._world.counts["restores with changes" if state.chain else "restores"] += 1
        return Restored(rows, auth_revision, lives)

    def check_failure(self, read_all):
        """Return the error of `backup check`, or ""."""
        try:
            with self.open() as past:
                check(past, time.time(), math.inf, 0, read_all)
        except DualmodeError as error:
            return str(error)
        return ""

    def check_location(self):
        """The three commands agree with each other and the model. Return the newest state's contents, if any."""
        with self.open() as past:
            if self.has_damage:
                past.verify_all()
            intervals = past.listed_plan().intervals()
            current = [interval for interval in intervals if interval.history in past.histories.current]
        self.check_survival()
        self._check_replica()
        self._check_retention(intervals)
        if intervals:
            self._check_listed(self._world.random.choice(intervals))
        return self._check_newest(max((interval.last for interval in current), default=0))

    def check_survival(self):
        """Pruning leaves each write that was stored in a sound backup, or in a chain that has its backup."""
        world, held = self._world, Counter()
        histories = read_histories(world.location)
        names = [backup.name for backup, record in histories.entries if record.health is SourceHealth.SOUND]
        names += [segment.path for chain in histories.chains if chain.base for segment in chain.segments]
        for name in names:
            held |= world.contents.get(name, {})
        lost = list((self._promised - held).values())
        assert not lost or self.has_damage, f"stored writes are lost: {lost}"
        self._promised |= held

    def check_backups(self):
        """Every backup that is listed can be read, unless it was damaged afterwards."""
        with self.open() as past:
            for backup in () if self.has_damage else past.histories.listing.backups:
                try:
                    past.snapshot(backup)
                except DualmodeError as error:
                    raise AssertionError(f"an incomplete backup was stored: {error}") from error

    def dismiss_stored_writes(self):
        """Note that an operator has chosen one history, knowing all that are stored."""
        self.check_survival()
        self.dismissed |= self._promised

    def note_choice(self, name):
        """Note that an operator has accepted the backup `name`."""
        self.dismiss_stored_writes()
        history, writes = read_histories(self._world.location).history_of(name), Counter()
        for file in (*(backup.name for backup, _ in history.entries), *(one.path for one in history.later_segments)):
            writes |= self._world.contents.get(file, {})  # An idle segment has none.
        self._chosen = {life: writes[life] for life in self._promised - writes}

    def note_recovery(self, life):
        """Return `life`. If an operator has begun it, note that the writes so far to the same data are given up."""
        if not life.is_unattended:
            self._given_up |= Counter({one: one.revision for one in self._world.lives if one.roots & life.roots})
        self._chosen, self._recovered_at = {}, self._world.now
        return life

    def _check_replica(self):
        """A copy of the bucket that has received no deletions restores the newest state too, or refuses."""
        if self._world.location.path:
            return
        try:
            with Past(open_location("s3://replica"), self._world.identity) as past:
                state = past.find(None)
                self._check_is_newest(state, self.restore(past, state))
        except NoBackupsError:
            assert not self._promised, "a restore from the replica would start empty"
        except DualmodeError as error:
            if self._promised and len(self._world.lives) == 1 and not self._world.may_be_ambiguous:
                raise AssertionError(f"a restore from the replica fails without a cause: {error}") from error

    def _check_is_newest(self, state, restored):
        """Only a recovery or an operator can leave stored writes behind. A wipe cannot."""
        world, life = self._world, self._world.server.life
        roots = set().union(*(one.roots for one in restored.lives))
        assert all(one.root in roots for one in self._promised - self.dismissed), f"{state} hides a wiped cluster"
        if world.has_impostor and life not in self._promised:
            return  # Its only backup is from a member without a quorum, which resembles one that lags.
        rejected = self.dismissed[life] if life in self._chosen else 0
        if (stored := world.stored_revisions[life]) > max(life.first_revision, rejected):
            assert life in restored.lives, f"{state} is from before the recovery"
            assert state.revision >= stored, f"{state} omits the stored writes up to revision {stored}"

    def _check_omissions(self, state, restored, warnings):
        """A state lacks no write that a later backup was compared with, and has none that a choice has rejected."""
        world = self._world
        if self.has_damage or (world.has_impostor and not world.server.names_authors):
            return
        has = [Counter(life.writes(state.revision)) for life in restored.lives]
        is_chosen = any(all(writes[life] <= last for life, last in self._chosen.items()) for writes in has)
        assert is_chosen, f"{state} reverses a choice"
        excused = self.dismissed | self._given_up
        compared = world.compared_writes & self._promised
        for life in min((compared - (excused | writes) for writes in has), key=len):
            revision = compared[life]
            assert life in self._given_up, f"{state} lacks the stored writes up to revision {revision}"
            is_late = life.written_at[revision] > self._recovered_at + MAX_DATE_SHIFT_SECONDS + 1
            if is_late and not world.has_wrong_dates:
                assert "still backed up" in "".join(warnings), f"{state} omits the late revision {revision} silently"
                world.counts["late writes reported"] += 1

    def _check_newest(self, listed_revision):
        world = self._world
        try:
            with self.open() as past:
                state = past.find(None)
                restored, warnings = self.restore(past, state), past.warnings(state, None)
        except DualmodeError as error:
            self._check_refusal(error, listed_revision)
            return None
        failure = self.check_failure(read_all=world.random.random() < 0.5)
        is_excused = "had no quorum" in failure or (world.has_wrong_dates and "ahead" in failure)
        assert not failure or is_excused, f"{state} is restored, but the check fails: {failure}"
        assert state.revision >= listed_revision, f"{state} is older than the listed revision {listed_revision}"
        self._check_is_newest(state, restored)
        self._check_omissions(state, restored, warnings)
        with self.open() as past:
            again = past.find(parse_point(state.exact_point, time.time()))
            assert (again.entry, self.restore(past, again)) == (state.entry, restored), f"{again} is not {state}"
        return restored

    def _check_refusal(self, error, listed_revision):
        world = self._world
        lists_everything = len(world.lives) == 1 and listed_revision >= world.stored_revisions[world.server.life]
        is_damaged = self.has_recent_damage and not lists_everything
        is_excused = is_damaged or world.may_be_ambiguous or not world.stored_revisions
        assert is_excused, f"a restore fails without a cause: {error}"
        assert self.check_failure(read_all=True), f"the check passes, but a restore fails: {error}"
        self._world.counts["refused restores"] += 1

    def _check_listed(self, interval):
        world, candidate = self._world, interval.history.tip.backup.name
        inside = world.random.randint(interval.first, interval.last)
        revision = world.random.choice([interval.first, inside, inside, interval.last])
        with self.open() as past:
            try:
                state = past.find(AtRevision(revision), candidate)
            except DualmodeError as error:
                if world.has_impostor and "has different writes" in str(error):
                    return
                raise AssertionError(f"revision {revision} is listed, but: {error}") from error
            assert state.revision == revision
            self.restore(past, state)
            if len(world.lives) == 1 and not (self.has_damage or world.has_wrong_dates):
                self._check_time(past, world.random.uniform(interval.since, interval.until))

    def _check_time(self, past, moment):
        """A time selects no later write. It can fall into an outage of the job, and is then refused."""
        try:
            state = past.find(AtTime(moment))
        except DualmodeError:
            self._world.counts["refused times"] += 1
            return
        if state.chain:
            written_at = UNIX_SECONDS + self._world.server.life.written_at[state.revision]
            assert written_at <= moment + 0.001, f"{state} is later than the requested time"

    def _check_retention(self, intervals):
        """Every write of the last --keep-changes that was stored is listed, unless its chain had seemed to be over."""
        world = self._world
        for segment in () if self.has_damage or world.has_wrong_dates else world.stored_segments:
            if segment.until > time.time() - world.keep_seconds and segment.chain_id not in world.late_chains:
                is_listed = any(one.first <= segment.after + 1 and segment.last <= one.last for one in intervals)
                assert is_listed, f"{segment.path} is within --keep-changes, but not listed"
