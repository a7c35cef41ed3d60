"""A Kubernetes-shaped data set: /registry/ keys with incompressible values of 1 to 10 KiB."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from benchmarks.load.session import READY, Script, Session
from dualmode.api import etcdserverpb as pb

MB: Final = 1_000_000
PREFIX, END = b"/registry/", b"/registry0"
#: The mean size of `make_value`'s results with 1% of outliers.
MEAN_VALUE_BYTES: Final = 6600
_KINDS: Final = ["pods"] * 4 + ["events"] * 2 + ["configmaps", "secrets", "replicasets", "services/endpoints"]
_NOISE: Final = Random(0).randbytes(32 * MB)
_WRITERS, _PUTS_PER_TXN = 8, 25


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


def write_all(address: str, keys: Sequence[bytes]) -> None:
    """Put every key once, in concurrent transactions. Raises `LoadFailedError` if one fails."""
    rng, starts = Random(2), iter(range(0, len(keys), _PUTS_PER_TXN))

    def script() -> Script:
        for start in starts:
            yield READY
            request = pb.TxnRequest()
            for key in keys[start : start + _PUTS_PER_TXN]:
                request.success.add(request_put=pb.PutRequest(key=key, value=make_value(rng)))
            yield "KV/Txn", request

    with Session([address], script, _WRITERS) as session:
        session.run(lambda: False)
