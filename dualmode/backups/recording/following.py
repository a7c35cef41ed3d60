"""Record one chain from a watch of all keys.

Received events count only once a read has confirmed them. The read asks for a recently written key at the last
confirmed revision, say 100, after the events up to 120 have arrived:

- If it succeeds, nothing above 100 had been compacted, so those events were whole. A watch that is served from exactly
  the compacted revision can lack some of that revision's events, without an error.
- If the key differs, the cluster has another past. After a restore without a bump, a watch resumes without a gap.
- Its header has the cluster's revision, which becomes a mark. The arrival of an event says nothing about its time.

Whenever the read fails in one of these ways, the chain ends, and the job takes a snapshot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from dualmode.api import mvccpb
from dualmode.backups.errors import BrokenChainError
from dualmode.backups.format.folding import Row, is_deletion, row_name
from dualmode.backups.format.names import Coverage
from dualmode.backups.format.segments import Contents, Mark, Segment
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.leaf_reader import read_leaf
from dualmode.storage.mvcc.keyvalue import key_of

#: The number of recent writes that are compared at each connection. One is not enough: two pasts can end alike.
_COMPARED_WRITES: Final = 32
_MISSING: Final = sha256().digest()
_MAX_CACHED_LEASES: Final = 100_000
#: A smaller step back of the clock only costs a few marks.
_MAX_CLOCK_STEP_SECONDS: Final = 2.0


class Reading(NamedTuple):
    """The response to a linearizable read of one key."""

    cluster_id: int
    #: The cluster's current revision.
    revision: int
    #: The serialized KeyValue, or b"" if the key did not exist.
    value: bytes


class Upstream(Protocol):
    """The cluster. A revision that is compacted or in the future raises BrokenChainError."""

    def watch(self, revision: int) -> None:
        """Start watching all keys at `revision`, in place of any earlier watch."""

    def receive(self, timeout_seconds: float) -> Sequence[mvccpb.Event]:
        """Return the events of the next whole revisions, or none after the timeout."""

    def read(self, key: bytes, revision: int) -> Reading:
        """Read `key` at `revision`."""

    def lease_seconds(self, lease_id: int) -> tuple[int, int]:
        """Return the granted and the remaining TTL of a lease. The first is 0 if it has ended."""


def last_rows(snapshot: Path) -> list[Row]:
    """Return the last few writes in a verified snapshot, oldest first."""
    rows: deque[Row] = deque(maxlen=_COMPARED_WRITES)
    with open_mapped(snapshot) as mapped:
        for leaf in deque(mapped.bbolt.leaf_locations(b"key"), maxlen=_COMPARED_WRITES):
            rows.extend(row for row in read_leaf(mapped.data, leaf).items() if row[1])
    return list(rows)


class Follower:
    """The recording of one chain. After an error other than BrokenChainError, `connect` resumes it."""

    def __init__(
        self, upstream: Upstream, first: Segment, cluster_id: int, rows: Iterable[Row], clock: Callable[[], float]
    ) -> None:
        """`first` is the chain's empty segment 0, `rows` are the last ones of its backup, and `clock` is Unix time."""
        self._upstream = upstream
        self._sealed = first
        self._cluster_id = cluster_id
        self._clock = clock
        self._confirmed = self._received = self._cluster_revision = first.last
        self._unconfirmed: list[Row] = []
        self._unconfirmed_leases: set[int] = set()
        self._contents = Contents([], [], {})
        #: Marks whose revision has not been confirmed yet.
        self._early_marks: deque[Mark] = deque(maxlen=3600)
        #: The digest of what each recently written key held at the confirmed revision, the latest last.
        self._recent: dict[bytes, bytes] = {}
        #: The TTL of each lease, and the Unix time from which its ID could belong to another lease.
        self._leases: dict[int, tuple[int, float]] = {}
        self._unconfirmed_bytes = self._confirmed_bytes = 0
        self._remember(rows)

    @property
    def revision(self) -> int:
        """The last confirmed revision."""
        return self._confirmed

    @property
    def coverage(self) -> Coverage:
        """The marker that says that everything which this chain has confirmed is continued elsewhere."""
        return Coverage(self._sealed.stem, self._sealed.chain_id, self._confirmed)

    @property
    def held_bytes(self) -> int:
        """The size of the rows that have not been sealed."""
        return self._unconfirmed_bytes + self._confirmed_bytes

    @property
    def has_writes(self) -> bool:
        """Whether the next segment has any rows."""
        return bool(self._contents.rows)

    @property
    def has_caught_up(self) -> bool:
        """Whether the chain has a mark, and so has every write up to some time."""
        return bool(self._contents.marks)

    @property
    def is_behind(self) -> bool:
        """Whether the cluster is known to have revisions that the watch has not delivered."""
        return self._cluster_revision > self._received

    def connect(self) -> None:
        """Watch from the confirmed revision, and check that the cluster still has the same past."""
        self._unconfirmed, self._unconfirmed_bytes, self._received = [], 0, self._confirmed
        self._upstream.watch(self._confirmed + 1)
        for key in self._recent:
            self._read(self._upstream, key)

    def receive(self, timeout_seconds: float) -> bool:
        """Take the next events from the watch, and return whether there were any."""
        events, sub_revision, previous = self._upstream.receive(timeout_seconds), 0, self._received
        for event in events:
            kv = event.kv
            if kv.mod_revision == self._received + 1:
                self._received, sub_revision = kv.mod_revision, 0
            elif kv.mod_revision != self._received or self._received == previous:
                raise BrokenChainError(f"the watch went from revision {self._received} to {kv.mod_revision}")
            value = (mvccpb.KeyValue(key=kv.key) if event.type else kv).SerializeToString()
            self._unconfirmed.append((row_name(self._received, sub_revision, bool(event.type)), value))
            self._unconfirmed_bytes += len(value) + 150  # with Python's objects
            self._unconfirmed_leases.add(kv.lease)
            sub_revision += 1
        return bool(events)

    def confirm(self) -> None:
        """Confirm the events that have been received, and make a mark."""
        # A deletion alone says little: its key is missing in most other pasts too.
        puts = [key for key, digest in self._recent.items() if digest != _MISSING]
        for key in {next(reversed(self._recent), b"\0"), *puts[-1:]}:
            self._cluster_revision = self._read(self._upstream, key).revision
        now, contents = int(self._clock() * 1000) / 1000, self._contents
        latest = self._early_marks[-1].time if self._early_marks else contents.marks[-1].time if contents.marks else 0
        if now < latest - _MAX_CLOCK_STEP_SECONDS:
            raise BrokenChainError("this machine's clock went back")
        for lease_id in self._unconfirmed_leases - {0}:
            if ttl_seconds := self._ttl_seconds(lease_id, now):
                contents.ttls[lease_id] = ttl_seconds
        contents.rows.extend(self._unconfirmed)
        self._remember(self._unconfirmed[-_COMPARED_WRITES:])
        self._confirmed, self._confirmed_bytes = self._received, self.held_bytes
        self._unconfirmed, self._unconfirmed_leases, self._unconfirmed_bytes = [], set(), 0
        if now > latest:
            self._early_marks.append(Mark(now, self._cluster_revision))
        while self._early_marks and self._early_marks[0].revision <= self._confirmed:
            contents.marks.append(self._early_marks.popleft())

    def continues(self, ended: Follower) -> bool:
        """Return whether this chain has passed the end of another one, and the cluster still has its last writes."""
        if self._confirmed < ended._confirmed:
            return False
        try:
            for key in ended._recent:
                ended._read(self._upstream, key)
        except BrokenChainError:
            return False
        return True

    def seal(self) -> tuple[Segment, Contents]:
        """Return the next segment, which has everything that has been confirmed since the previous one."""
        previous, contents = self._sealed, self._contents
        self._sealed = previous._replace(number=previous.number + 1, after=previous.last, last=self._confirmed)
        self._contents, self._confirmed_bytes = Contents([], contents.marks[-1:], {}), 0
        return self._sealed, contents

    def _read(self, upstream: Upstream, key: bytes) -> Reading:
        reading = upstream.read(key, self._confirmed)
        digest = sha256(reading.value).digest()
        if self._cluster_id not in (0, reading.cluster_id) or self._recent.get(key, digest) != digest:
            raise BrokenChainError(
                f"the cluster has other data at revision {self._confirmed}; it may have been restored"
            )
        return reading

    def _remember(self, rows: Iterable[Row]) -> None:
        """Note the latest writes. `_COMPARED_WRITES` of them replace the older ones, since others may lie between."""
        rows = list(rows)
        if len(rows) >= _COMPARED_WRITES:
            self._recent.clear()
        for name, value in rows:
            self._recent.pop(key := key_of(value), None)
            self._recent[key] = _MISSING if is_deletion(name) else sha256(value).digest()
        self._recent = dict(list(self._recent.items())[-_COMPARED_WRITES:])

    def _ttl_seconds(self, lease_id: int, now: float) -> int:
        if lease_id not in self._leases or self._leases[lease_id][1] <= now:
            if len(self._leases) >= _MAX_CACHED_LEASES:
                self._leases.clear()
            granted_seconds, remaining_seconds = self._upstream.lease_seconds(lease_id)
            self._leases[lease_id] = granted_seconds, now + remaining_seconds
        return self._leases[lease_id][0]
