"""Read chains: their rows, the revision at a time, and whether two of them have the same past."""

from __future__ import annotations

import math
import pickle
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.errors import DamagedBackupError, WrongKeyError
from dualmode.backups.format.folding import (
    Row,
    compacted_revision,
    is_deletion,
    live_rows,
    revision_in,
    row_name,
    sub_revision_in,
)
from dualmode.backups.format.lineage import sample_of
from dualmode.backups.format.names import Record
from dualmode.backups.format.segments import Contents, Mark, Segment, decode
from dualmode.backups.locations.interface import Location, Progress
from dualmode.backups.planning.chains import Chain
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.mvcc.keyvalue import key_of

#: A job that made no mark for this long had lost contact with the cluster.
_MAX_MARK_AGE_SECONDS: Final = 10.0
#: The clocks of two jobs may differ by this much before a time counts as ambiguous.
_CLOCK_TOLERANCE_SECONDS: Final = 2.0


class Bracket(NamedTuple):
    """What a chain knows about a time."""

    #: The last mark up to that time.
    mark: Mark
    #: Whether the job was following the cluster at that time.
    is_covered: bool
    #: A revision that the cluster had not passed by then.
    at_most: float = math.inf


class Replayer:
    """A reader of the segments in one location. The arguments and errors are those of `fetching.plaintext`."""

    def __init__(self, location: Location, identity: Path | None, scratch: Path | None, progress: Progress) -> None:
        self._location = location
        self._identity = identity
        self._scratch = scratch
        self._progress = progress

    def read(self, segment: Segment) -> Contents:
        """Return the verified contents of `segment`."""
        address = self._location.address_of(segment.path)
        return decode(segment, self._location.read(segment.path), self._identity, address)

    def live_rows(self, base: BboltFile, chain: Chain, revision: int, ttls: dict[int, int]) -> Iterator[Row]:
        """Yield the rows of the keys that exist at `revision`, oldest first, and add their leases to `ttls`.

        The segments are read backwards, so that each is downloaded once and only the surviving rows need disk space.
        """
        end, changed, offsets = row_name(revision + 1), set(), []
        with tempfile.TemporaryFile(dir=self._scratch) as survivors:
            for segment in reversed(chain.unbroken):
                if segment.after >= revision or segment.after == segment.last:
                    continue
                contents, kept = self.read(segment), []
                for name, value in reversed(contents.rows):
                    if name < end and (key := key_of(value)) not in changed:
                        changed.add(key)
                        if not is_deletion(name):
                            kept.append((name, value))
                for lease_id, ttl_seconds in contents.ttls.items():
                    ttls.setdefault(lease_id, ttl_seconds)
                offsets.append(survivors.tell())
                pickle.dump(kept[::-1], survivors)
                self._progress(f"revisions read, of {revision - chain.start}", revision - segment.after)
            yield from (row for row in live_rows(base, chain.start, self._progress) if key_of(row[1]) not in changed)
            for offset in reversed(offsets):
                survivors.seek(offset)
                yield from pickle.load(survivors)  # noqa: S301 - this process's own unnamed file

    def bracket(self, chain: Chain, time: float) -> Bracket | None:
        """Return what `chain` knows about the Unix time `time`, or None if its marks begin later."""
        earlier = [segment for segment in chain.segments if segment.until < time]
        if len(earlier) == len(chain.segments):
            return Bracket(Mark(chain.until, chain.last), False) if chain.until else None
        segment = chain.segments[len(earlier)]
        marks = self.read(segment).marks
        before = [mark for mark in marks if mark.time <= time]
        if not before:
            if segment.number == len(earlier) or (segment.number == 1 and segment.after == chain.start):
                return None
            raise DamagedBackupError(f"the segment before {self._location.address_of(segment.path)} is missing")
        is_covered = (
            time - before[-1].time <= _MAX_MARK_AGE_SECONDS or marks[len(before)].revision == before[-1].revision
        )
        later = (mark.revision for mark in marks if mark.time >= time + _CLOCK_TOLERANCE_SECONDS)
        return Bracket(before[-1], is_covered, next(later, math.inf))

    def contradicts_backups(self, chain: Chain, records: Iterable[Record]) -> bool:
        """Return whether `chain` has other writes than those that later backups have sampled."""
        for sample in {sample for record in records for sample in record.samples}:
            if (rows := self._rows_around(chain, sample.revision)) is not None:
                found = (value for name, value in rows if name.startswith(row_name(*sample[:2])))
                if sample not in [sample_of(*sample[:2], mvccpb.KeyValue.FromString(value)) for value in found]:
                    return True
        return False

    def contradicts_snapshot(self, chain: Chain, snapshot: BboltFile, revision: int) -> bool:
        """Return whether a later snapshot has other writes than `chain` up to `revision`.

        This compares the segment that has `revision`, and the last write of each earlier one.
        """
        if _contradicts_samples(chain, snapshot, revision):
            return True
        rows = None
        with suppress(WrongKeyError):  # The job may have been restarted with another key.
            rows = self._rows_around(chain, revision)
        if not rows:
            return False
        start, end = row_name(max(revision_in(rows[0][0]), compacted_revision(snapshot) + 1)), row_name(revision + 1)

        def writes(source: Iterable[Row]) -> set[tuple[int, bytes]]:
            shared = (row for row in takewhile(lambda row: row[0] < end, source) if row[0] >= start)
            return {(revision_in(name), key_of(value) if is_deletion(name) else value) for name, value in shared}

        return writes(rows) != writes(snapshot.items(b"key"))

    def contradicts_chain(self, chain: Chain, other: Chain) -> bool:
        """Return whether two chains differ around the last revision that both have."""
        revision = min(chain.last, other.last)
        if revision <= max(chain.start, other.start):
            return False
        ours, theirs = self._rows_around(chain, revision), self._rows_around(other, revision)
        if not (ours and theirs):
            return False
        first = max(revision_in(ours[0][0]), revision_in(theirs[0][0]))
        shared = [[row for row in rows if first <= revision_in(row[0]) <= revision] for rows in (ours, theirs)]
        return shared[0] != shared[1]

    def _rows_around(self, chain: Chain, revision: int) -> list[Row] | None:
        """Return the rows of the segment that has `revision`, or None if there is no intact one."""
        for segment in chain.segments:
            if segment.after < revision <= segment.last:
                with suppress(DamagedBackupError):  # It is reported if the restore needs it.
                    return self.read(segment).rows
        return None


def _contradicts_samples(chain: Chain, snapshot: BboltFile, revision: int) -> bool:
    """Apply the rule of `Lineage.contradicts` to the samples of `chain` up to `revision`. This needs no segment."""
    samples = {one.sample[:2]: one.sample for one in chain.segments if one.sample and one.last <= revision}
    end = row_name(revision + 1)
    for name, value in takewhile(lambda row: bool(samples) and row[0] < end, snapshot.items(b"key")):
        sample = samples.pop((revision_in(name), sub_revision_in(name)), None)
        if sample and sample != sample_of(*sample[:2], mvccpb.KeyValue.FromString(value)):
            return True
    compacted = compacted_revision(snapshot)
    return any(missing.revision > compacted for missing in samples.values())
