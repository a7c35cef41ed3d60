"""Locations that refuse to overwrite or delete files, and uploads whose response is lost."""

from __future__ import annotations

import time
from contextlib import closing
from itertools import count

import pytest

from dualmode.backups.errors import LocationError
from dualmode.backups.format.names import Coverage
from dualmode.backups.format.segments import Contents, Segment, encode
from dualmode.backups.locations.directory import Directory
from dualmode.backups.planning.retention import KeepRule
from dualmode.backups.recording import spool
from dualmode.backups.recording.full_backup import BackupPlan, take
from tests.backups.chain_writer import back_up, saving
from tests.backups.model_cluster import Cluster

pytestmark = pytest.mark.usefixtures("immediate_pruning")

STEM = "20270105T093000Z-r1"
MARKER = Coverage(STEM, "1", 2)
SEGMENTS = [encode(Segment(STEM, "2", number, 1, 1), Contents([], [], {}), ()) for number in range(2)]


class WriteOnce(Directory):
    """A location that overwrites nothing, and refuses every change to names that start with `refused`."""

    refused = ()

    def _check(self, name, is_deletion=False):
        if name.startswith(self.refused) or (not is_deletion and (self.path / name).exists()):
            raise LocationError(f"cannot change {name}: permission denied")

    def mark(self, name):
        self._check(name)
        super().mark(name)

    def write(self, name, data):
        self._check(name)
        super().write(name, data)

    def delete(self, name):
        self._check(name, is_deletion=True)
        super().delete(name)


def upload(location, files, on_failure=lambda error: None, timeout_seconds=10):
    """Return the segments that a spool reports as stored, once it has drained or the timeout has passed."""
    stored = []
    with closing(spool.Spool(location, stored.append, on_failure)) as uploads:
        for file in files:
            uploads.add(*file)
        uploads.drain(timeout_seconds)
    return stored


def test_a_marker_that_is_already_stored_is_no_failure(tmp_path):
    location, failures = WriteOnce(tmp_path), []
    location.mark(MARKER.file_name)
    assert len(upload(location, [(MARKER,), *SEGMENTS], failures.append)) == 2
    assert not failures


def test_a_refused_marker_delays_no_segment_and_is_retried(tmp_path):
    location, stored = WriteOnce(tmp_path), []
    location.refused = ".covered"
    with closing(spool.Spool(location, stored.append, lambda error: None)) as uploads:
        uploads.add(MARKER)
        uploads.add(*SEGMENTS[0])
        assert uploads.drain(10)
        assert len(stored) == 1
        location.refused = ()
        uploads.add(*SEGMENTS[1])
        assert uploads.drain(10)
    assert (tmp_path / MARKER.file_name).exists()


def test_a_segment_whose_response_was_lost_counts_as_stored(tmp_path):
    location, (segment, data) = WriteOnce(tmp_path), SEGMENTS[0]
    location.write(segment.path, data)
    assert len(upload(location, SEGMENTS)) == 2


@pytest.mark.parametrize("case", ["missing", "truncated"])
def test_a_refused_segment_does_not_count_as_stored(tmp_path, monkeypatch, case):
    monkeypatch.setattr(spool, "_RETRY_SECONDS", (0.001, 0.001))
    location, (segment, data), failures = WriteOnce(tmp_path), SEGMENTS[0], []
    if case == "truncated":
        location.write(segment.path, data[:-1])
    location.refused = "changes/"

    def repair(error):
        failures.append(error)
        (tmp_path / segment.path).unlink(missing_ok=True)
        location.refused = ()

    assert len(upload(location, SEGMENTS, repair)) == 2
    assert len(failures) == 1
    assert (tmp_path / segment.path).read_bytes() == data


@pytest.mark.parametrize("refused", [".covered", "changes/"])
def test_a_refused_marker_or_a_locked_chain_does_not_stop_other_pruning(tmp_path, monkeypatch, refused):
    monkeypatch.setattr(time, "time", count(1.8e9, 2).__next__)
    location, cluster = WriteOnce(tmp_path), Cluster(1, 7, 1)
    cluster.write(b"first", 1)
    plain = take(BackupPlan(location, "", KeepRule()), saving(cluster)).name
    back_up(tmp_path, cluster, b"a", clock=time.time)
    with_chain = max(tmp_path.glob("*.db")).name
    location.refused = refused
    result = take(BackupPlan(location, "", KeepRule(1), keep_changes_seconds=-3600), saving(cluster))
    assert f"cannot change {refused}" in "".join([result.pruning_error, *result.problems])
    assert {file.name for file in tmp_path.glob("*.db")} == {with_chain, result.name}, f"{plain} is pruned"
