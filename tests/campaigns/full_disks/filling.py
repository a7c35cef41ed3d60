"""Writers that fill a cluster until it refuses them for good."""

from __future__ import annotations

import queue
import time
from collections.abc import Sequence
from random import Random
from typing import Any, Final

import grpc

from benchmarks.pods import make_pod
from dualmode.api import etcdserverpb as pb
from tests.campaigns.full_disks.plan import Plan
from tests.harness.grpc_client import Client

KEPT: Final = b"kept/"
#: The prefix that the page deletes.
UNWANTED: Final = b"old/"
#: The parts of that prefix, which a clean-up deletes through different members.
PARTS: Final = tuple(UNWANTED + b"%d/" % number for number in range(3))
#: One key in this many is kept. They alternate with the others, so that every file of the store has to be rewritten.
_KEPT_INTERVAL: Final = 4
_LEASES: Final = 200
_SMALL_PUTS: Final = 100
#: With more, a busy machine lets every write time out in the queue.
_PUTS_IN_FLIGHT: Final = 4000
#: The first refusals end by themselves, because the members delete WAL files.
_REFUSED_SECONDS: Final = 4.0
#: A busy machine causes timeouts too, but not for this long without any accepted write.
_STUCK_SECONDS: Final = 60.0


def _request(plan: Plan, rng: Random, number: int) -> tuple[pb.TxnRequest, int]:
    """Return the write with this number, and how many of its keys are kept."""
    count = 1 if plan.kind in ("pods", "large values") else min(_SMALL_PUTS, _PUTS_IN_FLIGHT // plan.writers)
    request, kept = pb.TxnRequest(), 0
    for position in range(number * count, (number + 1) * count):
        is_kept = position % _KEPT_INTERVAL == 0
        kept += is_kept
        put = request.success.add().request_put
        name = (b"" if plan.is_scattered else b"%08d" % position) + rng.randbytes(plan.key_bytes // 2).hex().encode()
        put.key = (KEPT if is_kept else PARTS[position % len(PARTS)]) + name[: plan.key_bytes]
        if plan.kind == "pods":
            put.value = make_pod(rng)
        else:
            put.value = rng.randbytes(1_000_000 if plan.kind == "large values" else 200)
        if plan.kind == "leased keys":
            put.lease = 1 + number % _LEASES
    return request, kept


def fill(plan: Plan, clients: Sequence[Client]) -> int:
    """Write until every write has been refused for a while, and return the number of acknowledged keys to keep."""
    if plan.kind == "leased keys":
        for lease in range(1, _LEASES + 1):
            clients[0].LeaseGrant(ID=lease, TTL=86_400)
    rng, ended = Random(plan.seed), queue.SimpleQueue[tuple[Any, int]]()
    number = in_flight = kept = 0
    accepted_at, refused_since, is_full = time.monotonic(), None, False
    while in_flight or not is_full:
        while in_flight < (1 if refused_since else plan.writers) and not is_full:
            request, count = _request(plan, rng, number)
            future = clients[number % len(clients)].begin("Txn", request)
            future.add_done_callback(lambda done, count=count: ended.put((done, count)))
            number, in_flight = number + 1, in_flight + 1
        future, count = ended.get()
        in_flight, now = in_flight - 1, time.monotonic()
        if future.code() is grpc.StatusCode.OK:
            kept, accepted_at, refused_since = kept + count, now, None
        elif "database space exceeded" in future.details():
            refused_since = refused_since or now
            is_full = now - refused_since > _REFUSED_SECONDS
            time.sleep(0 if in_flight else 0.1)
        else:
            assert now - accepted_at < _STUCK_SECONDS, f"writes are neither accepted nor refused: {future.details()}"
    return kept
