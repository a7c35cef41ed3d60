"""Scripts of varying requests: the sequence of calls, and the expected size of each response."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from random import Random
from typing import Any, Final

from benchmarks.workloads import GRPC_PREFIX, SPAN_KEYS, VALUE, grpc_message
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import path_of

#: How much a response may grow per key during writes, because larger revisions and versions take more bytes.
GROWTH_OF_A_KEY: Final = 12
#: The number of random requests generated before the measurement.
DRAWN: Final = 4096
PAGE_KEYS: Final = 1000
RANGES_BETWEEN_PUTS: Final = 10
#: The first lease ID. All IDs from here take 4 bytes, so all responses have the same size.
FIRST_LEASE: Final = 1 << 21
LEASES_OF_A_SLOT: Final = 100_000
LEASE_TTL_SECONDS: Final = 600


@dataclass(frozen=True, slots=True)
class Call:
    """A gRPC request for the method with index `path`, and the allowed sizes of its response.

    The sizes include the gRPC prefix. An error has no message, so it fails the size check.
    """

    path: int
    body: bytes
    smallest: int
    largest: int


@dataclass(frozen=True, slots=True)
class Script:
    """A source of requests. `chain(slot, turn)` returns the sequential calls of one operation.

    There is one slot per concurrent request, and `turn` counts the operations of that slot.
    """

    paths: tuple[str, ...]
    chain: Callable[[int, int], Sequence[Call]]


def repeated(path: str, body: bytes, answer_bytes: int) -> Script:
    """Return a script that repeats one request."""
    chain = (Call(0, body, answer_bytes, answer_bytes),)
    return Script((path,), lambda slot, turn: chain)


def shuffled(path: str, bodies: Sequence[bytes], answer_bytes: int) -> Script:
    """Return a script that cycles through `bodies`, with each slot at a different offset."""
    calls = [(Call(0, body, answer_bytes, answer_bytes + GROWTH_OF_A_KEY),) for body in bodies]
    return Script((path,), lambda slot, turn: calls[(slot * 61 + turn) % len(calls)])


def _range(first: bytes, end: bytes, limit: int = 0) -> bytes:
    return grpc_message(etcdserverpb.RangeRequest(key=first, range_end=end, limit=limit))


def changing_intervals(whole: Any) -> Script:
    """Return a script that reads random intervals of 1,000 keys. `whole` is the response for all keys."""
    keys = [kv.key for kv in whole.kvs]
    # Each record takes a tag (1 byte), a length (2 bytes for sizes of 128 to 16,383) and its own size.
    so_far = [0, *accumulate(3 + kv.ByteSize() for kv in whole.kvs)]
    rest = whole.ByteSize() - so_far[-1] - _count_bytes(whole.count) + _count_bytes(SPAN_KEYS)
    draw = Random(1)
    calls = []
    for _ in range(DRAWN):
        first = draw.randrange(len(keys) - SPAN_KEYS)
        size = len(GRPC_PREFIX) + rest + so_far[first + SPAN_KEYS] - so_far[first]
        calls.append((Call(0, _range(keys[first], keys[first + SPAN_KEYS]), size, size),))
    return Script((path_of("Range"),), lambda slot, turn: calls[(slot * 61 + turn) % DRAWN])


def _count_bytes(count: int) -> int:
    return int(etcdserverpb.RangeResponse(count=count).ByteSize())


def written_between(keys: Sequence[bytes], end: bytes, whole: Any, put_answer: Any) -> Script:
    """Return a script that alternates 10 Ranges of all `keys` with a Put of one of them."""
    size = len(GRPC_PREFIX) + whole.ByteSize()
    ranges = (Call(0, _range(keys[0], end), size, size + GROWTH_OF_A_KEY * len(keys)),)
    draw = Random(1)
    drawn = [keys[draw.randrange(len(keys))] for _ in range(DRAWN)]
    bodies = [grpc_message(etcdserverpb.PutRequest(key=key, value=VALUE)) for key in drawn]
    put_size = len(GRPC_PREFIX) + put_answer.ByteSize()
    puts = [(Call(1, body, put_size, put_size + GROWTH_OF_A_KEY),) for body in bodies]
    period = RANGES_BETWEEN_PUTS + 1

    def chain(slot: int, turn: int) -> Sequence[Call]:
        return puts[(slot * 61 + turn) % DRAWN] if (slot + turn) % period == RANGES_BETWEEN_PUTS else ranges

    return Script((path_of("Range"), path_of("Put")), chain)


def paging(first: bytes, end: bytes, ask: Callable[[Any], Any]) -> Script:
    """Return a script that lists a range page by page, with each slot cycling from a different page.

    `ask` sends a RangeRequest and returns the response. It is used to find the page boundaries and sizes.
    """
    pages = []
    key, more = first, True
    while more:
        request = etcdserverpb.RangeRequest(key=key, range_end=end, limit=PAGE_KEYS)
        page = ask(request)
        size = len(GRPC_PREFIX) + page.ByteSize()
        pages.append((Call(0, grpc_message(request), size, size),))
        key, more = page.kvs[-1].key + b"\0", page.more
    return Script((path_of("Range"),), lambda slot, turn: pages[(slot * 37 + turn) % len(pages)])


def leases(grant_answer: Any, revoke_answer: Any) -> Script:
    """Return a script that grants and revokes leases. The arguments are sample responses for `FIRST_LEASE`."""
    grant_size, revoke_size = (len(GRPC_PREFIX) + answer.ByteSize() for answer in (grant_answer, revoke_answer))

    def chain(slot: int, turn: int) -> Sequence[Call]:
        lease = FIRST_LEASE + slot * LEASES_OF_A_SLOT + turn % LEASES_OF_A_SLOT
        grant = grpc_message(etcdserverpb.LeaseGrantRequest(ID=lease, TTL=LEASE_TTL_SECONDS))
        revoke = grpc_message(etcdserverpb.LeaseRevokeRequest(ID=lease))
        return (Call(0, grant, grant_size, grant_size), Call(1, revoke, revoke_size, revoke_size))

    return Script((path_of("LeaseGrant"), path_of("LeaseRevoke")), chain)
