"""Writes a backup and its chain of changes from a fake cluster."""

from __future__ import annotations

import time

from dualmode.backups.format.names import SourceHealth
from dualmode.backups.format.segments import Segment, encode
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.relations import Origin
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording.follower import Follower, read_start
from dualmode.backups.recording.full_backup import BackupPlan, take
from tests.backups.model_cluster import ModelUpstream


def saving(cluster, health=SourceHealth.SOUND, meanwhile=lambda: None):
    def save(path):
        path.write_bytes(cluster.snapshot())
        meanwhile()
        return Origin(cluster.cluster_id, health)

    return save


def back_up(directory, cluster, *keys, clock=time.time):
    """Take a backup, then write `keys`, and store one segment for each. Return a function that continues the chain."""
    location, followers = Directory(directory), []

    def announce(record, path):
        first = Segment(record.stem, "1", 0, record.revision, record.revision)
        followers.append(Follower(ModelUpstream(lambda: cluster), first, record.cluster_id, read_start(path), clock))

    take(BackupPlan(location, "", KeepRule()), saving(cluster), announce=announce)
    (follower,) = followers
    follower.connect()

    def follow(key=None):
        if key:
            cluster.write(key, 1)
        follower.receive(0)
        follower.confirm()
        segment, data = encode(*follower.seal(), ())
        location.write(segment.path, data)

    for key in keys:
        follow(key)
    return follow
