"""Send very many requests to one member and measure their cost."""

from __future__ import annotations

import time
from typing import Final

from benchmarks import native_load
from benchmarks.scripts import Script
from benchmarks.targets import Target
from benchmarks.workloads import PUT_KEY, Shape

#: The timeout of a bulk load.
LONGEST_SECONDS: Final = 1800.0
#: The timeout of a request that covers all keys or leases.
WHOLE_TIMEOUT_SECONDS: Final = 120.0


def cost(target: Target, script: Script, shape: Shape, requests: int) -> tuple[float, float]:
    """Run a load, and return the wall time and the member's CPU time until it has applied every request."""
    before, began = target.cpu_seconds(), time.monotonic()
    native_load.run(target.servers[0].url, script, shape, requests, timeout_seconds=LONGEST_SECONDS)
    target.settle(PUT_KEY)
    return time.monotonic() - began, target.cpu_seconds() - before
