"""Set-up for the workloads with varying requests: the keys that they read and the responses that they expect."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any, Final

from benchmarks import real_use, scripts
from benchmarks.h2load import LoadFailedError
from benchmarks.measure import WARM_UP_REQUESTS, Bench, put_all
from benchmarks.results import Sample
from benchmarks.scripts import Script
from benchmarks.watching import watched_keys
from benchmarks.workloads import SHAPES, SPAN_KEYS, VALUE, Shape
from tests.interop.grpc_client import Client

FIELD_KEYS: Final = 20_000
#: Far more keys than fit in dualmode's range cache.
WIDE_KEYS: Final = 400_000
PAGED_KEYS: Final = 100_000


@dataclass(frozen=True, slots=True)
class Varied:
    """A workload with varying requests. `check` raises if the server's state is wrong after a run."""

    name: str
    prepare: Callable[[Client], Script]
    bar: float | None
    check: Callable[[Client], None] = lambda client: None
    shapes: tuple[Shape, ...] = SHAPES
    #: The number of warm-up requests. It is lower for workloads that can take 20 ms per request.
    warm_up: int = WARM_UP_REQUESTS

    def sample(self, bench: Bench, shape: Shape, seconds: float) -> Sample:
        with watched_keys(bench.target.servers[0].url) if self.name == real_use.WATCHED else nullcontext():
            sample = bench.scripted(self.name, self.prepare, shape, seconds, self.warm_up)
        self.check(bench.target.client)
        return sample


def _fill(client: Client, prefix: bytes, count: int) -> list[bytes]:
    keys = [prefix + b"%06d" % number for number in range(count)]
    put_all(client, keys)
    return keys


def _changing_intervals(client: Client) -> Script:
    _fill(client, b"field/", FIELD_KEYS)
    return scripts.changing_intervals(client.Range(key=b"field/", range_end=b"field0"))


def _wide_intervals(client: Client) -> Script:
    _fill(client, b"wide/", WIDE_KEYS)
    return scripts.changing_intervals(client.Range(key=b"wide/", range_end=b"wide0"))


def _written_between(client: Client) -> Script:
    keys = _fill(client, b"mixed/", SPAN_KEYS)
    put = client.Put(key=keys[0], value=VALUE)
    return scripts.written_between(keys, b"mixed0", client.Range(key=keys[0], range_end=b"mixed0"), put)


def _paging(client: Client) -> Script:
    _fill(client, b"paged/", PAGED_KEYS)
    seen = 0

    def ask(request: Any) -> Any:
        nonlocal seen
        page = client.call("Range", request)
        seen += len(page.kvs)
        if page.count != PAGED_KEYS - seen + len(page.kvs):
            raise LoadFailedError(f"a page has a count of {page.count} keys after {seen - len(page.kvs)}")
        return page

    script = scripts.paging(b"paged/", b"paged0", ask)
    if seen != PAGED_KEYS:
        raise LoadFailedError(f"{seen} keys paged through, not {PAGED_KEYS}")
    return script


def _leases(client: Client) -> Script:
    grant = client.LeaseGrant(ID=scripts.FIRST_LEASE, TTL=scripts.LEASE_TTL_SECONDS)
    return scripts.leases(grant, client.LeaseRevoke(ID=scripts.FIRST_LEASE))


def _all_revoked(client: Client) -> None:
    left = sum(lease.ID >= scripts.FIRST_LEASE for lease in client.LeaseLeases().leases)
    if left:
        raise LoadFailedError(f"{left} leases were not revoked")


def _real(name: str, bar: float, requests: Callable[[real_use.Field], Script]) -> Varied:
    """Return a `real_use` workload. All of them share one set of keys, which the first one creates."""

    def prepare(client: Client) -> Script:
        whole = client.Range(key=real_use.PREFIX, range_end=real_use.END, count_only=True)
        field = real_use.Field(whole.header.revision)
        if not whole.count:
            put_all(client, [real_use.key(number) for number in range(real_use.KEYS)], bytes(real_use.VALUE_BYTES))
            for number in range(real_use.LARGE_KEYS):
                client.Put(key=real_use.large_key(number), value=bytes(real_use.LARGE_BYTES))
            for _ in range(real_use.BEHIND):
                written = client.Put(key=real_use.key(field.any_key()), value=field.value())
            field.revision = field.listed = written.header.revision
        if name in real_use.WRITTEN_SINCE:
            field.listed = client.call("Range", real_use.first_page()).header.revision
            prefix = real_use.WRITTEN_SINCE[name]
            keys = [prefix + b"%06d" % (number % real_use.KEYS) for number in range(real_use.SINCE)]
            put_all(client, keys, field.value())
            field.revision = client.Range(key=b"-").header.revision
        return requests(field)

    return Varied(name, prepare, bar, shapes=real_use.SHAPES, warm_up=30)


REAL: Final = tuple(_real(*row) for row in real_use.ROWS)
VARIED: Final = (
    Varied("Range of 1,000, changing intervals", _changing_intervals, 5.0),
    Varied("Range of 1,000 out of 400,000", _wide_intervals, None),
    Varied("Range of 1,000, written between", _written_between, None),
    Varied("Paging, 100,000 keys", _paging, 3.0),
    Varied("Lease grant and revoke", _leases, None, _all_revoked),
)
