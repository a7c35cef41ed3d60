"""A Kubernetes-shaped data set: /registry/ keys whose values are pods, or incompressible as the worst case."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, NamedTuple

from benchmarks import pods
from benchmarks.load.session import READY, Script, Session
from dualmode.api import etcdserverpb as pb

MB: Final = 1_000_000
PREFIX, END = b"/registry/", b"/registry0"
_KINDS: Final = ["pods"] * 4 + ["events"] * 2 + ["configmaps", "secrets", "replicasets", "services/endpoints"]
_NOISE: Final = Random(0).randbytes(32 * MB)
_WRITERS, PUTS_PER_TXN = 8, 25


def make_keys(count: int) -> list[bytes]:
    """Return `count` keys in random order. They are the same in every run."""
    rng = Random(1)
    return [
        f"/registry/{rng.choice(_KINDS)}/namespace-{rng.randrange(200)}/app-{rng.getrandbits(64):016x}".encode()
        for _ in range(count)
    ]


def make_value(rng: Random, size: int = 0, outliers: float = 0.0) -> bytes:
    """Return a value of `size` bytes. By default it has 1 to 10 KiB, or 100 KiB with the probability `outliers`."""
    size = size or (100 * 1024 if rng.random() < outliers else rng.randint(1024, 10 * 1024))
    start = rng.randrange(len(_NOISE) - size)
    return _NOISE[start : start + size]


class Values(NamedTuple):
    """A kind of values."""

    make: Callable[[Random], bytes]
    mean_bytes: int


#: Incompressible values of 1 to 10 KiB.
SMALL_NOISE: Final = Values(make_value, 5632)
#: The choices of `--values`. One in a hundred values of "noise" has 100 KiB.
VALUES: Final = {
    "noise": Values(partial(make_value, outliers=0.01), 6600),
    "pods": Values(pods.make_pod, pods.MEAN_BYTES),
}


def write_all(
    address: str, keys: Sequence[bytes], values: Values = SMALL_NOISE, context: ssl.SSLContext | None = None
) -> dict[bytes, int]:
    """Put every key once, in concurrent transactions, and return their revisions. Raises `LoadFailedError`."""
    revisions: dict[bytes, int] = {}
    rng, starts = Random(2), iter(range(0, len(keys), PUTS_PER_TXN))

    def script() -> Script:
        for start in starts:
            yield READY
            request, batch = pb.TxnRequest(), keys[start : start + PUTS_PER_TXN]
            for key in batch:
                request.success.add(request_put=pb.PutRequest(key=key, value=values.make(rng)))
            response = pb.TxnResponse.FromString((yield "KV/Txn", request))
            revisions.update(dict.fromkeys(batch, response.header.revision))

    with Session([address], script, _WRITERS, context=context) as session:
        session.run(lambda: False)
    return revisions
