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
#: One request at a time, of one program and of a hundred.
SHAPES: Final = (Shape(1, 1), Shape(100, 1))
#: Beside reads, every so manieth request is a Put.
READS_FOR_EACH_PUT: Final = 20
#: How far behind a list is that others have written beside, in revisions; some requests are under way at any time.
BEHIND: Final = 2000
UNDER_WAY: Final = 200
PAGE_KEYS: Final = 500
#: What is written between a list and one of its later pages, where it is much: 16 MB of values.
SINCE: Final = 40_000
#: Jobs that wait in each queue.
WAITING_JOBS: Final = 10
MANY: Final = 50
#: Beside this one, so many keys are watched on another connection, each by one watch. The Puts are of these keys.
WATCHED: Final = "Put seen by one of 500 watches"
WATCHES: Final = 500
#: By row: the prefix of the keys that are written since the revision that it asks for.
WRITTEN_SINCE: Final = {
    "Later page, other keys written": b"else/",
    "Later page, all keys overwritten twice": PREFIX,
}

_METHODS: Final = ("Range", "Put", "Txn", "LeaseGrant", "LeaseRevoke", "DeleteRange")
#: An answer without records: it has a header, which an error has not.
_HEADER_BYTES: Final = 7
_LARGEST_HEADER_BYTES: Final = 80
#: What a record has beside its value, at most.
_RECORD_BYTES: Final = 60


def key(number: int) -> bytes:
    return PREFIX + b"%06d" % number


def large_key(number: int) -> bytes:
    return b"large/%03d" % number


def first_page() -> Any:
    """What a list of all keys begins with."""
    return pb.RangeRequest(key=PREFIX, range_end=END, limit=PAGE_KEYS)


def call(method: str, request: Any, records: int = 0, value_bytes: int = VALUE_BYTES) -> Call:
    """A request whose answer has so many records, or says so much."""
    largest = _LARGEST_HEADER_BYTES + records * (value_bytes + _RECORD_BYTES)
    return Call(_METHODS.index(method), grpc_message(request), _HEADER_BYTES + records * value_bytes, largest)


class Field:
    """The keys of one server, and the requests about them. `revision` is the server's once they are there."""

    def __init__(self, revision: int) -> None:
        self.dice = Random(revision)
        self.revision = revision
        #: The one that later pages of a list ask for.
        self.listed = revision
        self.turns = 0

    def any_key(self, before: int = KEYS) -> int:
        return self.dice.randrange(before)

    def value(self, size: int = VALUE_BYTES) -> bytes:
        return self.dice.randbytes(size)

    def put(self) -> Call:
        """Of any key. The revision goes up by one."""
        self.revision += 1
        return call("Put", pb.PutRequest(key=key(self.any_key()), value=self.value()))

    def reads(self, read: Callable[[], Call]) -> Script:
        """Reads, with a Put among them now and then."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.turns += 1
            return (self.put() if self.turns % READS_FOR_EACH_PUT == 0 else read(),)

        return script(chain)

    # --- Reads -----------------------------------------------------------------------------------------------

    def old_page(self) -> Call:
        """500 neighbours as they were at the revision of a page that was read a little earlier."""
        first = self.any_key(KEYS - PAGE_KEYS)
        revision = self.revision - self.dice.randrange(UNDER_WAY, BEHIND)
        request = pb.RangeRequest(key=key(first), range_end=END, limit=PAGE_KEYS, revision=revision)
        return call("Range", request, PAGE_KEYS)

    def late_page(self) -> Call:
        """500 neighbours as they were when somebody began to list all."""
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
        """`limit=1` from anywhere."""
        return call("Range", pb.RangeRequest(key=key(self.any_key()), range_end=END, limit=1), 1)

    def count(self) -> Call:
        low, high = sorted((self.any_key(), self.any_key()))
        return call("Range", pb.RangeRequest(key=key(low), range_end=key(high + 1), count_only=True))

    def newest(self) -> Call:
        """Of a thousand neighbours."""
        first = self.any_key(KEYS - 1000)
        order = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.DESCEND, "limit": 1}
        return call("Range", pb.RangeRequest(key=key(first), range_end=key(first + 1000), **order), 1)

    def oldest(self) -> Call:
        """Of all keys from anywhere in the first half on."""
        order = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.ASCEND, "limit": 1}
        return call("Range", pb.RangeRequest(key=key(self.any_key(KEYS // 2)), range_end=END, **order), 1)

    def one_key(self) -> Call:
        return call("Range", pb.RangeRequest(key=key(self.any_key())), 1)

    def many_keys(self) -> Call:
        """A transaction of reads."""
        reads = [pb.RequestOp(request_range=pb.RangeRequest(key=key(self.any_key()))) for _ in range(MANY)]
        return call("Txn", pb.TxnRequest(success=reads), MANY)

    def large_value(self) -> Call:
        return call("Range", pb.RangeRequest(key=large_key(self.any_key(LARGE_KEYS))), 1, LARGE_BYTES)

    # --- Writes ----------------------------------------------------------------------------------------------

    def puts(self) -> Script:
        return script(lambda slot, turn: (self.put(),))

    def watched_puts(self) -> Script:
        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            return (call("Put", pb.PutRequest(key=key(self.any_key(WATCHES)), value=self.value())),)

        return script(chain)

    def swaps(self) -> Script:
        """A Txn that puts a key if it is there."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            name = key(self.any_key())
            compare = pb.Compare(key=name, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
            put = pb.RequestOp(request_put=pb.PutRequest(key=name, value=self.value()))
            return (call("Txn", pb.TxnRequest(compare=[compare], success=[put])),)

        return script(chain)

    def transactions(self) -> Script:
        """Of fifty Puts."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 1
            keys = self.dice.sample(range(KEYS), MANY)
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key(it), value=self.value())) for it in keys]
            return (call("Txn", pb.TxnRequest(success=puts), MANY, 0),)

        return script(chain)

    def leases(self) -> Script:
        """A lease is granted, a key put on it, the lease revoked: three calls."""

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
        """A new key is put, then deleted: two calls."""

        def chain(slot: int, turn: int) -> Sequence[Call]:
            self.revision += 2
            self.turns += 1
            name = key(self.any_key()) + b"/%08d" % self.turns
            put = pb.PutRequest(key=name, value=self.value())
            return call("Put", put), call("DeleteRange", pb.DeleteRangeRequest(key=name))

        return script(chain)

    def queues(self) -> Script:
        """A job is put at the end of a queue, the first one is looked up, one is deleted: three calls. Each slot has a
        queue of its own."""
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


#: Name, how many times etcd's work for each CPU second is wanted, and the requests.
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
