"""Workloads that resemble real use: random keys out of 20,000, with writes mixed into the reads.

Requests only repeat by chance, so a server's caches help no more than they would in production.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from benchmarks.scripts import FIRST_LEASE, LEASE_TTL_SECONDS, Call, Script
from benchmarks.workloads import Shape, grpc_message
from dualmode.api import etcdserverpb as pb
from tests.interop.grpc_client import path_of

KEYS: Final = 20_000
VALUE_BYTES: Final = 400
LARGE_BYTES: Final = 100_000
LARGE_KEYS: Final = 200
PREFIX: Final = b"real/"
END: Final = b"real0"
#: 1 client and 100 clients, each with one request in flight.
SHAPES: Final = (Shape(1, 1), Shape(100, 1))
#: In the read workloads, one in this many requests is a Put.
READS_FOR_EACH_PUT: Final = 20
#: Historical reads lag by `UNDER_WAY` to `BEHIND` revisions. The minimum allows for Puts that are still in flight.
BEHIND: Final = 2000
UNDER_WAY: Final = 200
PAGE_KEYS: Final = 500
#: The Puts between the first page of a list and a later one, which total 16 MB of values.
SINCE: Final = 40_000
#: The number of jobs waiting in each queue.
WAITING_JOBS: Final = 10
MANY: Final = 50
#: The workload whose Puts go to `WATCHES` keys, each of which has one watch on another connection.
WATCHED: Final = "Put seen by one of 500 watches"
WATCHES: Final = 500
#: For each workload, the prefix of the keys that are written after the revision that it reads.
WRITTEN_SINCE: Final = {
    "Later page, other keys written": b"else/",
    "Later page, all keys overwritten twice": PREFIX,
}

_METHODS: Final = ("Range", "Put", "Txn", "LeaseGrant", "LeaseRevoke", "DeleteRange")
#: The minimum size of a response without records. It has a header, which an error lacks.
_HEADER_BYTES: Final = 7
_LARGEST_HEADER_BYTES: Final = 80
#: The maximum size of a record, excluding its value.
_RECORD_BYTES: Final = 60


def key(number: int) -> bytes:
    return PREFIX + b"%06d" % number


def large_key(number: int) -> bytes:
    return b"large/%03d" % number


def first_page() -> Any:
    """Return the request for the first page of a list of all keys."""
    return pb.RangeRequest(key=PREFIX, range_end=END, limit=PAGE_KEYS)


def call(method: str, request: Any, records: int = 0, value_bytes: int = VALUE_BYTES) -> Call:
    """Return a call whose response is expected to hold `records` records or operation results."""
    largest = _LARGEST_HEADER_BYTES + records * (value_bytes + _RECORD_BYTES)
    return Call(_METHODS.index(method), grpc_message(request), _HEADER_BYTES + records * value_bytes, largest)


class Field:
    """A generator of requests for the keys of one server. `revision` tracks the server's expected revision."""

    def __init__(self, revision: int) -> None:
        self.dice = Random(revision)
        self.revision = revision
        #: The revision at which the later pages of a list are read.
        self.listed = revision
        self.turns = 0

    def any_key(self, before: int = KEYS) -> int:
        return self.dice.randrange(before)

    def value(self, size: int = VALUE_BYTES) -> bytes:
        return self.dice.randbytes(size)

    def put(self) -> Call:
        """Return a Put of a random key, and advance `revision`."""
        self.revision += 1
        return call("Put", pb.PutRequest(key=key(self.any_key()), value=self.value()))

    def reads(self, read: Callable[[], Call]) -> Script:
        """Return a script that repeats `read`, with every 20th request replaced by a Put."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.turns += 1
            return (self.put() if self.turns % READS_FOR_EACH_PUT == 0 else read(),)

        return script(chain)

    # --- Reads ---

    def old_page(self) -> Call:
        """Read 500 adjacent keys at a recent revision."""
        first = self.any_key(KEYS - PAGE_KEYS)
        revision = self.revision - self.dice.randrange(UNDER_WAY, BEHIND)
        request = pb.RangeRequest(key=key(first), range_end=END, limit=PAGE_KEYS, revision=revision)
        return call("Range", request, PAGE_KEYS)

    def late_page(self) -> Call:
        """Read 500 adjacent keys at the revision of the list's first page."""
        first = self.any_key(KEYS - PAGE_KEYS)
        request = pb.RangeRequest(key=key(first), range_end=END, limit=PAGE_KEYS, revision=self.listed)
        return call("Range", request, PAGE_KEYS)

    def one_old_key(self) -> Call:
        revision = self.revision - self.dice.randrange(UNDER_WAY, BEHIND)
        return call("Range", pb.RangeRequest(key=key(self.any_key()), revision=revision), 1)

    def neighbours(self) -> Call:
        first = self.any_key(KEYS - PAGE_KEYS)
        return call("Range", pb.RangeRequest(key=key(first), range_end=key(first + PAGE_KEYS)), PAGE_KEYS)

    def first_behind(self) -> Call:
        """Read the first key at or after a random key."""
        return call("Range", pb.RangeRequest(key=key(self.any_key()), range_end=END, limit=1), 1)

    def count(self) -> Call:
        low, high = sorted((self.any_key(), self.any_key()))
        return call("Range", pb.RangeRequest(key=key(low), range_end=key(high + 1), count_only=True))

    def newest(self) -> Call:
        """Read the most recently modified of 1,000 adjacent keys."""
        first = self.any_key(KEYS - 1000)
        order = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.DESCEND, "limit": 1}
        return call("Range", pb.RangeRequest(key=key(first), range_end=key(first + 1000), **order), 1)

    def oldest(self) -> Call:
        """Read the least recently modified key at or after a random key in the first half."""
        order = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.ASCEND, "limit": 1}
        return call("Range", pb.RangeRequest(key=key(self.any_key(KEYS // 2)), range_end=END, **order), 1)

    def one_key(self) -> Call:
        return call("Range", pb.RangeRequest(key=key(self.any_key())), 1)

    def many_keys(self) -> Call:
        """Read 50 random keys in one transaction."""
        reads = [pb.RequestOp(request_range=pb.RangeRequest(key=key(self.any_key()))) for _ in range(MANY)]
        return call("Txn", pb.TxnRequest(success=reads), MANY)

    def large_value(self) -> Call:
        return call("Range", pb.RangeRequest(key=large_key(self.any_key(LARGE_KEYS))), 1, LARGE_BYTES)

    # --- Writes ---

    def puts(self) -> Script:
        return script(lambda slot, turn: (self.put(),))

    def watched_puts(self) -> Script:
        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            return (call("Put", pb.PutRequest(key=key(self.any_key(WATCHES)), value=self.value())),)

        return script(chain)

    def swaps(self) -> Script:
        """Put a random key in a transaction, on condition that it exists."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            name = key(self.any_key())
            compare = pb.Compare(key=name, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
            put = pb.RequestOp(request_put=pb.PutRequest(key=name, value=self.value()))
            return (call("Txn", pb.TxnRequest(compare=[compare], success=[put])),)

        return script(chain)

    def transactions(self) -> Script:
        """Put 50 random keys in one transaction."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            keys = self.dice.sample(range(KEYS), MANY)
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key(it), value=self.value())) for it in keys]
            return (call("Txn", pb.TxnRequest(success=puts), MANY, 0),)

        return script(chain)

    def leases(self) -> Script:
        """Grant a lease, attach a key to it and revoke it, in three calls."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 2
            self.turns += 1
            lease = FIRST_LEASE + self.turns
            put = pb.PutRequest(key=b"leased/%08d" % self.turns, value=self.value(), lease=lease)
            return (
                call("LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=LEASE_TTL_SECONDS)),
                call("Put", put),
                call("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease)),
            )

        return script(chain)

    def comings_and_goings(self) -> Script:
        """Create a key and delete it, in two calls."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 2
            self.turns += 1
            name = key(self.any_key()) + b"/%08d" % self.turns
            put = pb.PutRequest(key=name, value=self.value())
            return call("Put", put), call("DeleteRange", pb.DeleteRangeRequest(key=name))

        return script(chain)

    def queues(self) -> Script:
        """Append a job to the slot's own queue, read the first job and delete an old one, in three calls."""
        last: dict[int, int] = {}

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 2
            number = last[slot] = last.get(slot, 0) + 1
            queue = b"queue/%04d/" % slot
            order = {"sort_target": pb.RangeRequest.CREATE, "sort_order": pb.RangeRequest.ASCEND, "limit": 1}
            first = pb.RangeRequest(key=queue, range_end=queue[:-1] + b"0", **order)
            gone = pb.DeleteRangeRequest(key=queue + b"%08d" % max(number - WAITING_JOBS, 0))
            put = pb.PutRequest(key=queue + b"%08d" % number, value=self.value())
            return call("Put", put), call("Range", first, 1), call("DeleteRange", gone)

        return script(chain)

    def large_puts(self) -> Script:
        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            put = pb.PutRequest(key=large_key(self.any_key(LARGE_KEYS)), value=self.value(LARGE_BYTES))
            return (call("Put", put),)

        return script(chain)


def script(chain: Callable[[int, int], Sequence[Call]]) -> Script:
    return Script(tuple(map(path_of, _METHODS)), chain)


#: Each workload's name, its target ratio of operations per CPU second to etcd's, and its script.
ROWS: Final[tuple[tuple[str, float, Callable[[Field], Script]], ...]] = (
    ("500 keys at a recent revision", 4.0, lambda field: field.reads(field.old_page)),
    *((name, 4.0, lambda field: field.reads(field.late_page)) for name in WRITTEN_SINCE),
    ("One key at an older revision", 3.0, lambda field: field.reads(field.one_old_key)),
    ("First key after a random key", 10.0, lambda field: field.reads(field.first_behind)),
    ("Count of an interval", 10.0, lambda field: field.reads(field.count)),
    ("Newest of 1,000 keys", 3.0, lambda field: field.reads(field.newest)),
    ("Oldest of all keys", 3.0, lambda field: field.reads(field.oldest)),
    ("500 adjacent keys", 6.0, lambda field: field.reads(field.neighbours)),
    ("One key", 3.0, lambda field: field.reads(field.one_key)),
    ("Txn of 50 reads", 2.0, lambda field: field.reads(field.many_keys)),
    ("Txn of 50 Puts", 2.0, Field.transactions),
    ("Put of any key", 1.5, Field.puts),
    ("Swap of any key", 1.5, Field.swaps),
    ("Lease with its key", 1.5, Field.leases),
    ("Create and delete", 1.5, Field.comings_and_goings),
    (WATCHED, 1.5, Field.watched_puts),
    ("Queue: put, take the first", 2.0, Field.queues),
    ("Put of 100 KB", 1.5, Field.large_puts),
    ("Read of 100 KB", 3.0, lambda field: field.reads(field.large_value)),
)
