"""The disasters of `disasters.py` with continuous backups: forks, rewinds, wrong clocks, two jobs and damage.

Uploads can be delayed, so that a job's changes arrive after another backup has begun.
The clusters have no epochs, like etcd's, so only their writes tell them apart.
"""

from __future__ import annotations

import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from dualmode.api import mvccpb
from dualmode.backups.errors import BrokenChainError, CompactedReadError
from dualmode.backups.format.folded_snapshots import revision_in
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.format.segments import Contents, Segment, encode
from dualmode.backups.planning.expiry import uncovered_chains
from dualmode.backups.planning.points import AtRevision, AtTime, parse_point
from dualmode.backups.planning.relations import Origin
from dualmode.backups.recording.follower import Follower, Reading, last_rows
from dualmode.backups.recording.full_backup import take
from dualmode.backups.restoring.past import Past
from dualmode.backups.restoring.prepared_backup import prepare
from dualmode.errors import DualmodeError
from dualmode.storage.bbolt.files import open_mapped
from tests.backups.disasters import HOUR, Cluster, Taken, World
from tests.backups.listing import list_backups


def state_at(records, revision):
    """Return the keys that the (revision, KeyValue) pairs have left at `revision`."""
    latest = {record.key: record for at, record in records if at <= revision}
    return {key: record for key, record in latest.items() if record.version}


class ModelUpstream:
    """Whichever cluster `current()` returns, behind a proxy that hides reconnections."""

    term = 2

    def __init__(self, current):
        self._current, self._next = current, 0

    def watch(self, revision):
        self._next = revision

    def receive(self, timeout_seconds):
        cluster = self._current()
        if self._next < cluster.compacted:
            raise BrokenChainError("compacted")
        records = [(at, record) for at, record in cluster.records if at >= self._next and record.key]
        self._next = max([self._next, *(at + 1 for at, _ in records)])
        return [
            mvccpb.Event(kv=kv) if kv.version else mvccpb.Event(type="DELETE", kv={"key": kv.key, "mod_revision": at})
            for at, kv in records
        ]

    def read(self, keys, revision):
        cluster = self._current()
        if revision < cluster.compacted:
            raise CompactedReadError("compacted")
        if revision > cluster.revision:
            raise BrokenChainError("in the future")
        state = state_at(cluster.records, revision)
        values = [state[key].SerializeToString() if key in state else b"" for key in keys]
        return [Reading(cluster.cluster_id, cluster.revision, self.term + cluster.serial, value) for value in values]

    def count_keys(self, revision):
        return len(state_at(self._current().records, revision))

    def granted_ttls(self, lease_ids):
        return {}

    def epoch_id(self):
        return ""


class RewindWorld(World):
    """One run. `logs` has the true writes of each backup and chain."""

    def __init__(self, seed, directory, patch):
        super().__init__(seed, directory, patch)
        self.plan = replace(self.plan, keep_changes_seconds=self.random.choice([HOUR, 24 * HOUR]))
        self.jobs, self.logs, self.revisions_by_time = {}, {}, []
        self.stored_revision, self.is_damaged = 0, False
        #: The files that each job has not uploaded yet, and the chain that its current one takes over from.
        self.spools, self.predecessors = {0: [], 1: []}, {}
        #: The last write of each segment that has been stored, as its revision and its KeyValue.
        self.stored_writes, self.may_hide_a_fork = [], False

    def snapshot(self, job=None):
        job, cluster = self.random.randrange(2) if job is None else job, self.clusters[0]
        self.taking = Taken(self.step, cluster, SourceHealth.SOUND)

        def save(path):
            path.write_bytes(cluster.snapshot())
            if self.random.random() < 0.3:
                self.upload()
            return Origin(cluster.cluster_id, SourceHealth.SOUND)

        def announce(record, path):
            first = Segment(record.stem, f"{next(self.serials):x}", 0, record.revision, record.revision)
            self.logs[record.stem] = self.logs[first.chain_id] = cluster.log
            self._store(first, Contents([], [], {}))
            upstream, self.predecessors[job] = ModelUpstream(lambda: self.clusters[0]), self.jobs.get(job)
            self.jobs[job] = Follower(upstream, first, record.cluster_id, last_rows(path), time.time)
            self.jobs[job].connect()

        take(self.plan, save, announce=announce)

    def _store(self, segment, contents):
        segment, data = encode(segment, contents, self.plan.recipients)
        self.main.write(segment.path, data)
        self.stored_revision = max(self.stored_revision, segment.last)
        # After a delay beyond `keep_changes_seconds`, the chain's start has expired.
        chain = next(one for one in Past(self.main, None).chains if segment in one.segments)
        if contents.rows and chain.base and chain.reach == segment.last:
            log = [item for item in self.logs[segment.chain_id] if item[0] <= segment.last]
            self.stored_writes.append(log[-1])
            self.counts["late segments"] += segment.last <= max(one.revision for one in list_backups(self.main))
        elif segment.number and not (chain.base and chain.reach == segment.last):
            self.is_damaged = True

    def upload(self, job=None):
        spool = self.spools[self.random.randrange(2) if job is None else job]
        while spool:
            spool.pop(0)()

    def follow(self, job=None, delay_chance=0.3):
        job = self.random.randrange(2) if job is None else job
        if (follower := self.jobs.get(job)) is None:
            return
        try:
            if self.random.random() < 0.3:
                follower.connect()
            follower.receive(0)
            follower.confirm()
        except BrokenChainError:
            self.counts["broken chains"] += 1
            self.snapshot(job)
            return
        segment, contents = follower.seal()
        self.logs[segment.chain_id] = self.clusters[0].log
        self.spools[job].append(partial(self._store, segment, contents))
        if (ended := self.predecessors.pop(job, None)) and follower.continues(ended):
            self.spools[job].append(partial(self.main.mark, ended.coverage.file_name))
        if self.random.random() >= delay_chance:
            self.upload(job)

    def kill_job(self):
        job = self.random.randrange(2)
        self.jobs.pop(job, None)
        del self.spools[job][1:]  # One upload can still be in flight.

    def compact(self):
        self.clusters[0].compact()
        # See `relations._evidence` for what two clusters with one ID can hide by compacting.
        self.may_hide_a_fork |= self.clusters[0].cluster_id in self.reused_ids

    def damage(self):
        """Change any segment, or delete one that is not the last of its chain, whose loss nothing could show."""
        if chains := Past(self.main, None).chains:
            segments = self.random.choice(chains).segments
            segment, self.is_damaged = self.random.choice(segments), True
            if segment is segments[-1] or self.random.random() < 0.5:
                self.store.objects[segment.path] = self.store.objects[segment.path][:-1]
            else:
                del self.store.objects[segment.path]

    def set_back(self):
        """Restore an earlier state without a bump and under the same ID, and write past the job's revision."""
        lost = self.clusters[0]
        if (oldest := max(1, lost.compacted)) >= lost.revision:
            return
        revision = self.random.randrange(oldest, lost.revision)
        self.reused_ids.add(lost.cluster_id)
        records, log = (tuple(item for item in items if item[0] <= revision) for items in (lost.records, lost.log))
        cluster = self.clusters[0] = replace(
            lost, serial=lost.serial + 1000, revision=revision, records=records, log=log
        )
        for _ in range(lost.revision - revision + self.random.randint(-1, 2)):
            cluster.write(b"key%d" % self.random.randrange(6), 4 * next(self.serials) + 1)

    def set_back_under_a_job(self):
        """Set the cluster back while a job's last changes are in flight. It reconnects, or another job backs up."""
        job = self.random.randrange(2)
        self.write()
        self.follow(job, delay_chance=1)
        self.set_back()
        self.random.choice([partial(self.follow, job), partial(self.snapshot, 1 - job)])()
        self.upload(job)

    def rewind(self):
        with suppress(DualmodeError), Past(self.main, self.identity) as past:
            state = past.find(self._point())
            known = [backup.revision for backup in past.histories.listing.backups] + [one.last for one in past.chains]
            prepared = prepare(past, state, self.plan.recipients, time.time())
            assert max(known) < prepared.revision < 10**14
            with Past(self.main, self.identity) as after:
                newest = after.find(None)
                assert newest.entry.backup.name == prepared.name
                rows = after.snapshot(newest.entry.backup).items(b"key")
                log = tuple((revision_in(name), mvccpb.KeyValue.FromString(value)) for name, value in rows)
            assert state_at(log, prepared.revision) == self._truth(state), f"{prepared.name} differs from {state}"
            serial, self.logs[newest.entry.backup.stem] = next(self.serials), log
            self.clusters[0] = Cluster(serial, serial, 0, prepared.revision, prepared.revision, log, log=log)
            self.counts["rewinds"] += 1

    def _point(self):
        revisions = [at for log in self.logs.values() for at, _ in log] or [1]
        moment = self.random.choice(self.revisions_by_time or [(self.now, 0)])[0] + self.random.choice([0, 0.5])
        return self.random.choice([AtRevision(self.random.choice(revisions)), AtTime(moment)])

    def _truth(self, state):
        source = state.chain.segments[0].chain_id if state.chain else state.entry.backup.stem
        return state_at(self.logs[source], state.revision)

    def check_survival(self):
        """Pruning leaves each stored write in a backup, or in a chain that has its backup."""
        past = Past(self.main, None)
        sources = [(self.logs[record.stem], record.revision) for _, record in past.histories.entries]
        sources += [(self.logs[chain.segments[0].chain_id], chain.last) for chain in past.chains if chain.base]
        for write in () if self.may_hide_a_fork else self.stored_writes:
            is_kept = any(write[0] <= revision and write in log for log, revision in sources)
            assert is_kept, f"the write of revision {write[0]} is lost"

    def _check_is_uncontradicted(self, past, state):
        """The newest state has the last write of each chain in its history that no backup was compared with."""
        log = self.logs[state.entry.backup.stem]
        for chain in uncovered_chains(past.histories, past.histories.by_name[state.entry.record.history]):
            for write in self.logs[chain.segments[0].chain_id]:
                if write[0] == chain.last <= state.entry.record.revision:
                    assert write in log, f"{state} differs from the late changes of revision {chain.last}"

    def check(self, point, is_calm):
        """A restore fails, or has the model's keys. In a calm run it is also the right state, and fails for a cause."""
        try:
            with Past(self.main, self.identity) as past:
                state = past.find(point)
                with past.file(state) as path, open_mapped(path) as mapped:
                    records = [mvccpb.KeyValue.FromString(value) for _, value in mapped.bbolt.items(b"key") if value]
        except DualmodeError as error:
            if is_calm and not (point or self.is_damaged):
                raise AssertionError(f"a restore fails without a cause: {error}") from error
            self.counts[type(error).__name__] += 1
            return
        self.counts["restores with changes" if state.chain else "restores"] += 1
        assert {record.key: record for record in records} == self._truth(state), f"{state} differs from the model"
        with Past(self.main, self.identity) as later:
            again = later.find(parse_point(state.exact_point, self.now))
        assert (again.entry, self._truth(again)) == (state.entry, self._truth(state)), f"{again} is not {state}"
        if point is None and not self.may_hide_a_fork:
            self._check_is_uncontradicted(past, state)
        if isinstance(point, AtRevision):
            assert state.revision == point.revision
        elif is_calm and point is None:
            assert state.revision == self.stored_revision, f"{state} is older than the stored changes"
        elif is_calm:
            limit = max(revision for moment, revision in self.revisions_by_time if moment <= point.time)
            assert state.revision <= limit, f"{state} is later than the requested time"


CALM = {"write": 10, "follow": 12, "snapshot": 3, "compact": 1, "kill_job": 1, "damage": 0.5, "upload": 1}
WILD = {"set_back": 1, "set_back_under_a_job": 1.5, "rewind": 1.5, "set_clock": 1, "wipe": 0.7}


def run(seed, steps=40):
    """Run one seed, and return how often each outcome occurred. Even seeds have one cluster and a right clock."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        world, trace, is_calm = RewindWorld(seed, Path(directory), patch), [], not seed % 2
        weights = CALM if is_calm else CALM | WILD
        try:
            for world.step in range(steps):
                world.now += world.random.choice([1, 1, 5, 5, 600, 2 * HOUR])
                trace += world.random.choices(list(weights), list(weights.values())) if trace else ["snapshot"]
                before = dict(world.store.objects)
                getattr(world, trace[-1])()
                world.revisions_by_time.append((world.now, world.clusters[0].revision))
                if world.store.objects != before:  # These two checks read nothing else.
                    world.check_survival()
                    world.check(None, is_calm)
                if trace[-1] != "write":
                    world.check(world._point(), is_calm)
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}, after {list(enumerate(trace))}") from error
        return world.counts
