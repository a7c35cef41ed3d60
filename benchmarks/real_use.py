"""Requests that resemble real use: random keys out of 20,000, with writes mixed into the reads.

Requests only repeat by chance, so a server's caches help no more than they would in production. The size of every
response is checked.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from random import Random
from typing import Any, Final

from benchmarks.load.result import LoadFailedError
from benchmarks.load.session import READY, Script
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import put_all
from tests.harness.grpc_client import Client

KEYS, VALUE_BYTES = 20_000, 400
PREFIX, END = b"real/", b"real0"
#: In the read workloads, one in this many requests is a Put.
REQUESTS_PER_PUT: Final = 20
#: The number of keys that `watched_put` chooses from.
WATCHED_KEYS: Final = 500
_LARGE_KEYS, _LARGE_BYTES = 200, 100_000
#: Historical reads lag by this many revisions. The minimum allows for Puts that are still in flight.
_MIN_LAG, _MAX_LAG = 200, 2000
#: Overwriting these keys displaces 16 MB of previous values.
_FAR_KEYS, _FAR_VALUE_BYTES = 2000, 8000
_PAGE_KEYS, _TXN_KEYS, _QUEUE_JOBS = 500, 50, 10
#: The maximum size of a response without records, and of a record without its value.
_HEADER_BYTES, _RECORD_BYTES = 80, 60
_OLDEST: Final = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.ASCEND, "limit": 1}
_NEWEST: Final = _OLDEST | {"sort_order": pb.RangeRequest.DESCEND}


def key(number: int) -> bytes:
    """Return one of the `KEYS` keys."""
    return PREFIX + b"%06d" % number


def fill(client: Client) -> None:
    """Write the keys, and enough history for the reads at older revisions."""
    put_all(client, [key(number) for number in range(KEYS)], bytes(VALUE_BYTES))
    for number in range(_LARGE_KEYS):
        client.Put(key=b"large/%03d" % number, value=bytes(_LARGE_BYTES))
    rng = Random(0)
    for _ in range(_MAX_LAG):
        client.Put(key=key(rng.randrange(KEYS)), value=rng.randbytes(VALUE_BYTES))


def _read(request: Any, records: int, value_bytes: int = VALUE_BYTES, method: str = "KV/Range") -> Script:
    size = len((yield method, request))
    if not records * value_bytes < size <= _HEADER_BYTES + records * (value_bytes + _RECORD_BYTES):
        raise LoadFailedError(f"{method} returned {size} bytes for {records} values of {value_bytes} bytes")


class Requests:
    """The operations on one filled server. Each public generator method makes the calls of one operation."""

    def __init__(self, revision: int) -> None:
        self._rng = Random(revision)
        self._numbers = itertools.count(1)
        #: The server's expected revision, and the one at which the later pages of a list are read.
        self.revision = self._list_revision = revision

    def script(self, operation: Callable[[Requests], Script], has_puts: bool) -> Script:
        """Repeat `operation`. If `has_puts` is true, every 20th operation is a Put instead."""
        while True:
            yield READY
            yield from self.put() if has_puts and next(self._numbers) % REQUESTS_PER_PUT == 0 else operation(self)

    def begin_list(self, client: Client, prefix: bytes) -> None:
        """Read the first page of a list, and then write `KEYS` keys under `prefix` twice."""
        self._list_revision = client.Range(key=PREFIX, range_end=END, limit=_PAGE_KEYS).header.revision
        put_all(client, [prefix + b"%06d" % number for number in range(KEYS)] * 2, self._value())

    def fall_behind(self, client: Client, step: int = 1) -> None:
        """Overwrite one in `step` keys, and then make more changes elsewhere than dualmode's undo log holds."""
        self._list_revision = client.Range(key=PREFIX).header.revision
        put_all(client, [key(number) for number in range(0, KEYS, step)], self._value())
        put_all(client, [b"far/%06d" % number for number in range(_FAR_KEYS)] * 2, bytes(_FAR_VALUE_BYTES))

    def _key(self, limit: int = KEYS) -> bytes:
        return key(self._rng.randrange(limit))

    def _large_key(self) -> bytes:
        return b"large/%03d" % self._rng.randrange(_LARGE_KEYS)

    def _value(self, size: int = VALUE_BYTES) -> bytes:
        return self._rng.randbytes(size)

    def _recent_revision(self) -> int:
        return self.revision - self._rng.randrange(_MIN_LAG, _MAX_LAG)

    def _page(self, revision: int) -> Script:
        request = pb.RangeRequest(key=self._key(KEYS - _PAGE_KEYS), range_end=END, limit=_PAGE_KEYS, revision=revision)
        return _read(request, _PAGE_KEYS)

    def _interval(self, keys: int, **options: int) -> Any:
        first = self._rng.randrange(KEYS - keys)
        return pb.RangeRequest(key=key(first), range_end=key(first + keys), **options)

    def get(self) -> Script:
        return _read(pb.RangeRequest(key=self._key()), 1)

    def get_adjacent(self) -> Script:
        return _read(self._interval(_PAGE_KEYS), _PAGE_KEYS)

    def get_recent_page(self) -> Script:
        return self._page(self._recent_revision())

    def get_later_page(self) -> Script:
        return self._page(self._list_revision)

    def get_adjacent_far_behind(self) -> Script:
        return _read(self._interval(_PAGE_KEYS, revision=self._list_revision), _PAGE_KEYS)

    def get_old_version(self) -> Script:
        return _read(pb.RangeRequest(key=self._key(), revision=self._recent_revision()), 1)

    def get_next(self) -> Script:
        return _read(pb.RangeRequest(key=self._key(), range_end=END, limit=1), 1)

    def get_newest(self) -> Script:
        return _read(self._interval(1000, **_NEWEST), 1)

    def get_oldest(self) -> Script:
        return _read(pb.RangeRequest(key=self._key(KEYS // 2), range_end=END, **_OLDEST), 1)

    def get_large(self) -> Script:
        return _read(pb.RangeRequest(key=self._large_key()), 1, _LARGE_BYTES)

    def get_in_txn(self) -> Script:
        gets = [pb.RequestOp(request_range=pb.RangeRequest(key=self._key())) for _ in range(_TXN_KEYS)]
        return _read(pb.TxnRequest(success=gets), _TXN_KEYS, method="KV/Txn")

    def get_as_json(self) -> Script:
        if b'"kvs"' not in (yield "KV/Range", pb.RangeRequest(key=self._key())):
            raise LoadFailedError("a Range did not return its key")

    def count(self) -> Script:
        low, high = sorted((self._key(), self._key()))
        return _read(pb.RangeRequest(key=low, range_end=high + b"\0", count_only=True), 0)

    def put(self) -> Script:
        self.revision += 1
        yield "KV/Put", pb.PutRequest(key=self._key(), value=self._value())

    def watched_put(self) -> Script:
        yield "KV/Put", pb.PutRequest(key=self._key(WATCHED_KEYS), value=self._value())

    def put_large(self) -> Script:
        yield "KV/Put", pb.PutRequest(key=self._large_key(), value=self._value(_LARGE_BYTES))

    def put_in_txn(self) -> Script:
        puts = [pb.PutRequest(key=key(n), value=self._value()) for n in self._rng.sample(range(KEYS), _TXN_KEYS)]
        yield "KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])

    def compare_and_swap(self) -> Script:
        put = pb.PutRequest(key=self._key(), value=self._value())
        exists = pb.Compare(key=put.key, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
        yield "KV/Txn", pb.TxnRequest(compare=[exists], success=[pb.RequestOp(request_put=put)])

    def create_and_delete(self) -> Script:
        name = self._key() + b"/%08d" % next(self._numbers)
        yield "KV/Put", pb.PutRequest(key=name, value=self._value())
        yield "KV/DeleteRange", pb.DeleteRangeRequest(key=name)

    def use_lease(self) -> Script:
        lease_id = pb.LeaseGrantResponse.FromString((yield "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600))).ID
        yield "KV/Put", pb.PutRequest(key=b"leased/%x" % lease_id, value=self._value(), lease=lease_id)
        yield "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id)

    def use_queue(self) -> Script:
        """Append a job to one of 100 queues, read its first job and delete an old one."""
        job, number = divmod(next(self._numbers), 100)
        queue = b"queue/%d-%02d/" % (self.revision, number)
        yield "KV/Put", pb.PutRequest(key=queue + b"%08d" % job, value=self._value())
        order = _OLDEST | {"sort_target": pb.RangeRequest.CREATE}
        yield from _read(pb.RangeRequest(key=queue, range_end=queue[:-1] + b"0", **order), 1)
        yield "KV/DeleteRange", pb.DeleteRangeRequest(key=queue + b"%08d" % (job - _QUEUE_JOBS))
