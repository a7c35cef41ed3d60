"""A fixed-rate load of alternating Puts and Ranges, for measuring how other work affects latency."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final
from urllib.parse import urlsplit

from benchmarks.load.result import LoadFailedError, percentile
from benchmarks.load.session import READY, Script, Session
from dualmode.api import etcdserverpb as pb

KINDS: Final = ("Put", "Range")
_CONNECTIONS, _STREAMS = 10, 50


class SteadyLoad(Session):
    """A session whose requests use the keys that `key` returns. Those must exist, with values as long as `value`."""

    def __init__(
        self, url: str, per_second: int, key: Callable[[], bytes], value: bytes, counts_failures: bool = False
    ) -> None:
        kinds = itertools.cycle(KINDS)

        def script() -> Script:
            while True:
                yield READY
                if next(kinds) == "Put":
                    yield "KV/Put", pb.PutRequest(key=key(), value=value)
                elif 0 < len((yield "KV/Range", pb.RangeRequest(key=key()))) < len(value):
                    raise LoadFailedError("a Range did not return its key")

        address = urlsplit(url).netloc
        super().__init__(
            [address], script, _CONNECTIONS, _STREAMS, per_second=per_second, counts_failures=counts_failures
        )

    def summary(self) -> dict[str, list[float]]:
        """Return the last run's p50, p99 and maximum latency for each kind, in microseconds."""
        return {
            kind: [percentile(self.latencies_ms[f"KV/{kind}"], fraction) * 1e3 for fraction in (0.5, 0.99, 1.0)]
            for kind in KINDS
        }
