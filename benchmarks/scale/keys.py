"""Write very many keys, restart the member, and read random keys and pages."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

from benchmarks import real_use
from benchmarks.h2load import LoadFailedError
from benchmarks.measure import Bench
from benchmarks.scale import bulk
from benchmarks.scripts import Call, Script
from benchmarks.targets import Target
from benchmarks.workloads import ONE, Shape
from dualmode.api import etcdserverpb as pb

PREFIX: Final = b"scale/"
END: Final = b"scale0"
VALUE_BYTES: Final = 64
PUTS_OF_A_TXN: Final = 100
PAGE_KEYS: Final = 500
SHAPE: Final = Shape(10, 10)
#: Fewer concurrent pages, because each also counts all later keys, which can take a server a second or more.
PAGE_SHAPE: Final = Shape(10, 1)


def key(number: int) -> bytes:
    return PREFIX + b"%08d" % number


def measure(target: Target, keys: int, seconds: float) -> Iterator[tuple[str, float]]:
    """Measure writing the keys, restarting and reading. `seconds` is the duration of a run of reads."""
    yield "keys", keys
    took, spent = bulk.cost(target, puts(keys), SHAPE, -(-keys // PUTS_OF_A_TXN))
    prove(target, keys)
    yield "until all keys are put, s", took
    yield "CPU per key, us", spent / keys * 1e6
    yield "memory with the keys, MiB", target.resident_mib()
    took = target.restart()
    yield "restart with the keys until healthy, s", took
    yield "memory afterwards, MiB", target.resident_mib()
    prove(target, keys)
    bench = Bench(target, ONE, Path(), "native")
    for name, records, shape in (("a Get of any key", 1, SHAPE), (f"a page of {PAGE_KEYS}", PAGE_KEYS, PAGE_SHAPE)):
        script = reads(keys, min(records, keys))
        runs = [bench.scripted(name, lambda _, it=script: it, shape, seconds, shape.at_once) for _ in range(3)]  # type: ignore[misc]
        yield f"CPU of {name}, us", median(run.cpu_microseconds for run in runs)


def puts(keys: int) -> Script:
    """Return a script that puts each key once, with incompressible values, in transactions of 100."""
    firsts, noise = count(0, PUTS_OF_A_TXN), Random(1)

    def chain(slot: int, turn: int) -> Sequence[Call]:
        first = next(firsts)
        numbers = range(first, min(first + PUTS_OF_A_TXN, keys))
        requests = [pb.PutRequest(key=key(number), value=noise.randbytes(VALUE_BYTES)) for number in numbers]
        txn = pb.TxnRequest(success=[pb.RequestOp(request_put=request) for request in requests])
        return (real_use.call("Txn", txn, len(requests), 0),)

    return real_use.script(chain)


def reads(keys: int, records: int) -> Script:
    """Return a script that reads `records` adjacent keys from a random position, or gets one key if it is 1."""
    draw = Random(1)

    def chain(slot: int, turn: int) -> Sequence[Call]:
        first = key(draw.randrange(keys - records + 1))
        page = {"range_end": END, "limit": records} if records > 1 else {}
        return (real_use.call("Range", pb.RangeRequest(key=first, **page), records, VALUE_BYTES),)

    return real_use.script(chain)


def prove(target: Target, keys: int) -> None:
    """Raise `LoadFailedError` unless exactly `keys` keys exist."""
    request = pb.RangeRequest(key=PREFIX, range_end=END, count_only=True)
    found = target.client.call("Range", request, bulk.WHOLE_TIMEOUT_SECONDS).count
    if found != keys:
        raise LoadFailedError(f"{found} of {keys} keys exist")
