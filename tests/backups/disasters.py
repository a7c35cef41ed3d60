"""Random disasters around the real `take`, `accept` and restore code, with model clusters and a bucket in memory.

python -m tests.backups.disasters FIRST_SEED COUNT

That also runs the seeds of `rewinds.py`, which adds continuous backups.
"""

from __future__ import annotations

import hashlib
import io
import itertools
import os
import random
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pyrage
import pytest

from dualmode.api import mvccpb
from dualmode.backups.catalogue import accept
from dualmode.backups.errors import NoBackupsError
from dualmode.backups.format import listing
from dualmode.backups.format.names import SourceHealth, parse_name
from dualmode.backups.locations import bucket
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.planning import chains, histories
from dualmode.backups.planning.relations import Origin
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording.full_backup import BackupPlan, take
from dualmode.errors import DualmodeError
from dualmode.storage.bbolt.writer import Writer
from tests.backups.listing import fetched, list_backups, newest_backup

HOUR = 3600
#: A sample has 8 bits of its value's hash. These values differ in them, so that no run depends on a collision.
VALUES = list({hashlib.sha256(value).digest()[0]: value for value in map(b"%d".__mod__, range(3000))}.values())
#: Pure functions of a file name. Each check lists the location again, so caching them halves the time of a run.
_PARSERS = {
    listing: ("parse_marker", "parse_name"),
    histories: ("parse_stem",),
    chains: ("parse_segment",),
}


class Killed(BaseException):
    """The backup job was killed."""


def revision_key(revision):
    return revision.to_bytes(8, "big") + b"_" + bytes(8)


@dataclass
class Cluster:
    """A store from its creation or restore until its loss. `past` has the serial number of each of its writes."""

    serial: int
    cluster_id: int
    #: The serial number of the cluster that started empty and from which this one descends.
    root: int
    revision: int = 1
    compacted: int = 0
    records: tuple = ()
    past: frozenset = frozenset()
    #: Every write, including the compacted ones.
    log: tuple = ()

    def write(self, key, serial):
        """Put `key`, or delete it if it exists and `serial` is a multiple of 4."""
        previous = next((record for _, record in reversed(self.records) if record.key == key), None)
        self.revision += 1
        record = mvccpb.KeyValue(key=key)
        exists = previous is not None and previous.version
        if not exists or serial % 4:
            record.value, record.mod_revision = VALUES[serial % len(VALUES)], self.revision
            record.create_revision = previous.create_revision if exists else self.revision
            record.version = previous.version + 1 if exists else 1
        self.records += ((self.revision, record),)
        self.log += self.records[-1:]
        self.past |= {serial if record.version else (self.past, key)}  # Equal deletions have equal results.

    def compact(self):
        latest = {record.key: (revision, record) for revision, record in self.records}
        self.records = tuple(sorted(item for key, item in latest.items() if item[1].version or not key))
        self.compacted = self.revision

    def bump(self, revisions):
        self.revision += revisions
        self.records += ((self.revision, mvccpb.KeyValue()),)
        self.compact()

    def snapshot(self):
        file = io.BytesIO()
        writer = Writer(file)
        with writer.bucket(b"key") as keys:
            for revision, record in self.records:
                mark = b"t" if record.key and not record.version else b""
                keys.put_all([(revision_key(revision) + mark, record.SerializeToString())])
        with writer.bucket(b"meta") as meta:
            meta.put_all([(b"finishedCompactRev", revision_key(self.compacted))])
        writer.finish()
        return file.getvalue() + hashlib.sha256(file.getvalue()).digest()


@dataclass
class Taken:
    """The truth about one backup."""

    step: int
    cluster: Cluster
    health: SourceHealth
    is_complete: bool = True


@dataclass
class Store:
    """The part of obstore's interface that `Bucket` uses. Its `replica` receives every write and no deletion."""

    objects: dict = field(default_factory=dict)
    replica: Store | None = None
    may_delete: bool = True
    #: The number of writes and deletions after which the job is killed.
    fuse: float = float("inf")
    on_put: object = None

    def _burn(self):
        self.fuse -= 1
        if self.fuse < 0:
            raise Killed

    def put(self, name, data, **_):
        self._burn()
        data = data if isinstance(data, bytes) else b"".join(data)
        is_cut = bool(data) and self.fuse == 0 and len(self.objects) % 2  # The server keeps half of the file.
        self.objects[name] = self.replica.objects[name] = data[: len(data) // 2] if is_cut else data
        self.on_put(name)
        if is_cut:
            raise Killed

    def delete(self, names):
        self._burn()
        if not self.may_delete:
            raise OSError("403 Forbidden")
        for name in [names] if isinstance(names, str) else names:
            self.objects.pop(name, None)

    def get(self, name):
        if name not in self.objects:
            raise FileNotFoundError("<Code>NoSuchKey</Code>")
        return SimpleNamespace(meta={"e_tag": "1"}, stream=lambda size: iter([self.objects[name]]))

    def list(self, folder, offset, chunk_size):
        yield [one for one in self.list_with_delimiter(folder)["objects"] if one["path"] > (offset or "")]

    def list_with_delimiter(self, folder=""):
        found = [(name.rpartition("/")[0], {"path": name, "size": len(data)}) for name, data in self.objects.items()]
        folders = list({parent for parent, _ in found} - {""})
        return {"objects": [one for parent, one in found if parent == folder], "common_prefixes": folders}


class World:
    """One run. Every method that is a step takes no arguments."""

    def __init__(self, seed, directory, patch):
        self.random, self.serials, self.counts = random.Random(seed), itertools.count(1), Counter()
        self.now, self.skew, self.step = 1.8e9, 0, 0
        self.store = Store(replica=Store(), may_delete=self.random.random() < 0.85, on_put=self._on_put)
        stores = {"main": self.store, "replica": self.store.replica}
        patch.setitem(bucket._STORES, "s3", lambda name, **_: stores[name])
        patch.setattr(time, "time", lambda: self.now + self.skew)
        patch.setattr(pyrage, "encrypt_file", self._encrypt(pyrage.encrypt_file))
        patch.setattr(tempfile, "tempdir", str(directory))
        for module, names in _PARSERS.items():
            for name in names:
                patch.setattr(module, name, cache(getattr(module, name)))
        self.main, self.replica = open_location("s3://main"), open_location("s3://replica")
        key, self.identity = pyrage.x25519.Identity.generate(), directory / "key"
        self.identity.write_text(str(key))
        keep = self.random.choice([KeepRule(1, keeps_recent=False), KeepRule(3, keeps_recent=False), KeepRule(2, 2, 1)])
        self.plan = BackupPlan(self.main, "", keep, [key.to_public()] * (self.random.random() < 0.3))
        #: See `_reuses`.
        self.compacted_ids, self.reused_ids = set(), set()
        self.clusters = [Cluster(0, 1000, 0)]
        self.taking, self.is_disk_full = None, False
        self.truth = {}
        #: The sound backups that `take` has stored, and the pasts that an operator has decided against.
        self.promised, self.dismissed = [], []

    def _on_put(self, name):
        if parse_name(name):
            self.truth[name] = self.taking

    def _encrypt(self, encrypt_file):
        def encrypt(source, target, recipients):
            encrypt_file(source, target, recipients)
            if self.is_disk_full:  # pyrage does not report a failure of its last write.
                os.truncate(target, os.path.getsize(target) - self.random.randint(1, 8000))
                self.taking.is_complete = False

        return encrypt

    def _reuses(self, cluster_id, source_compacted):
        """Return whether the next cluster keeps the ID of the lost one.

        Clusters with one ID can be told apart only by writes that have not been compacted (see `relations._evidence`).
        """
        if source_compacted or cluster_id in self.compacted_ids or self.random.random() < 0.5:
            return False
        self.reused_ids.add(cluster_id)
        return True

    def write(self):
        cluster = self.random.choice(self.clusters)
        for _ in range(self.random.randint(1, 4)):
            cluster.write(b"key%d" % self.random.randrange(6), next(self.serials))

    def compact(self):
        cluster = self.random.choice(self.clusters)
        if cluster.cluster_id not in self.reused_ids:
            cluster.compact()
            self.compacted_ids.add(cluster.cluster_id)

    def wipe(self):
        serial, lost = next(self.serials), self.clusters[0].cluster_id
        self.clusters[0] = Cluster(serial, lost if self._reuses(lost, 0) else serial, serial)

    def restore(self, is_fork=False):
        sources = [self.truth[backup.name] for backup in list_backups(self.main)]
        if not (sources := [taken.cluster for taken in sources if taken.health is not SourceHealth.CORRUPT]):
            return
        serial, lost = next(self.serials), self.clusters[0].cluster_id
        cluster = replace(self.random.choice([sources[0], *sources]), serial=serial, cluster_id=serial)
        if not is_fork and self._reuses(lost, cluster.compacted):
            cluster.cluster_id = lost
        if self.random.random() < 0.6:
            cluster.bump(10 ** (3 + self.counts["bumps"] % 12))
            self.counts["bumps"] += 1
        if cluster.compacted:
            self.compacted_ids.add(cluster.cluster_id)
        self.clusters[is_fork : is_fork + 1] = [cluster]

    def fork(self):
        self.restore(is_fork=True)

    def set_clock(self):
        self.skew = self.random.choice([0, 0, 0, -600, 600, -5 * HOUR, 5 * HOUR, -9000 * HOUR, 9000 * HOUR])

    def accept(self):
        if backups := list_backups(self.main):
            accept(self.main, self.random.choice(backups).name, time.time())
            self.dismissed += [taken.cluster.past for taken in self.truth.values()]

    def backup(self, health=SourceHealth.SOUND, cluster=None):
        cluster = replace(cluster or self.random.choice(self.clusters))
        if health is SourceHealth.CORRUPT:
            cluster.records = cluster.records[1:]
            cluster.write(b"garbage", 4 * next(self.serials) + 1)
        elif health is SourceHealth.ISOLATED and self.random.random() < 0.5:  # It lags.
            earlier = [taken for taken in self.promised if taken.cluster.serial == cluster.serial]
            cluster = self.random.choice(earlier).cluster if earlier else cluster
        self.taking = Taken(self.step, cluster, health)

        def save(path):
            data = cluster.snapshot()
            path.write_bytes(data[:-100] if self.is_disk_full and not self.plan.recipients else data)
            return Origin(cluster.cluster_id, health)

        result = take(self.plan, save)
        if health is SourceHealth.SOUND:
            self.promised.append(self.taking)
        return result

    def isolated_backup(self):
        self.backup(SourceHealth.ISOLATED)

    def corrupt_backup(self):
        self.backup(SourceHealth.CORRUPT)

    def backup_on_full_disk(self):
        self.is_disk_full = True
        with suppress(DualmodeError):
            self.backup()
        self.is_disk_full = False

    def interrupted_backup(self):
        self.store.fuse = self.random.randrange(8)
        with suppress(Killed):
            self.backup()
        self.store.fuse = float("inf")

    def check_survival(self):
        """Every write in a sound backup is still in a sound backup that is listed."""
        present = [self.truth[backup.name] for backup in list_backups(self.main)]
        pasts = [taken.cluster.past for taken in present if taken.health is SourceHealth.SOUND and taken.is_complete]
        for taken in self.promised:
            assert any(taken.cluster.past <= past for past in pasts), f"the backup of step {taken.step} is lost"

    def check_restore(self, location):
        """A restore fails, or yields what every sound backup had, unless a restore or an operator has left that."""
        try:
            backup = newest_backup(location)
            with fetched(backup, self.identity) as path:
                data = path.read_bytes()
        except NoBackupsError:
            assert not self.truth, f"{location} would start empty"
            return None
        except DualmodeError as error:
            self.counts[type(error).__name__] += 1
            return None
        self.counts["restores"] += 1
        chosen = self.truth[backup.name]
        assert data == chosen.cluster.snapshot()
        assert chosen.health is not SourceHealth.CORRUPT, f"{backup} is from a corrupt member"
        for taken in self.promised:
            ours, theirs = chosen.cluster, taken.cluster
            is_left = ours.root == theirs.root and ours.serial != theirs.serial and chosen.step > taken.step
            is_covered = any(theirs.past <= past for past in (ours.past, *self.dismissed))
            assert is_left or is_covered, f"{backup} lacks the backup of step {taken.step}"
        return chosen

    def check_recovery(self):
        """Whatever has happened, one `accept` makes backups succeed again."""
        self.skew, self.now = 0, self.now + 2 * HOUR
        self.clusters[0].write(b"last", 4 * next(self.serials) + 1)
        accept(self.main, self.backup(cluster=self.clusters[0]).name, self.now)
        self.dismissed += [taken.cluster.past for taken in self.truth.values()]
        self.now += HOUR
        assert not self.backup(cluster=self.clusters[0]).problems
        assert self.check_restore(self.main) is self.taking, "the location does not recover"


ROUTINE = {"write": 8, "backup": 8, "compact": 2, "backup_on_full_disk": 1, "interrupted_backup": 2}
ROUTINE |= {"isolated_backup": 1, "corrupt_backup": 1}
DISASTERS = {"wipe": 1, "restore": 2, "fork": 1, "set_clock": 1, "accept": 1}


def run(seed, steps=40):
    """Run one seed, and return how often each outcome occurred. Every fourth seed has one cluster and a right clock."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        world, trace = World(seed, Path(directory), patch), []
        weights = ROUTINE | DISASTERS if seed % 4 else ROUTINE
        try:
            for world.step in range(steps):
                world.now += world.random.choice([0, 60, 600, HOUR, HOUR, 30 * HOUR])
                trace += world.random.choices(list(weights), list(weights.values()))
                before = {backup.name for backup in list_backups(world.main)}
                result = getattr(world, trace[-1])()
                world.counts["pruned"] += len(before - {backup.name for backup in list_backups(world.main)})
                assert weights is not ROUTINE or result is None or not result.problems, result
                world.check_survival()
                if "backup" in trace[-1] or trace[-1] == "accept":
                    world.check_restore(world.main)
                    world.check_restore(world.replica)
            world.check_recovery()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}, after {list(enumerate(trace))}") from error
        return world.counts


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    from tests.backups import rewinds

    for campaign in (run, rewinds.run):
        print(sum(map(campaign, range(first, first + count)), Counter()))
