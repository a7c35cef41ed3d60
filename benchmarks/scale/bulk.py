"""Send very many requests to one member and measure their cost."""

from __future__ import annotations

import time
from typing import Final

from benchmarks import native_load
from benchmarks.scripts import Script
from benchmarks.targets import Target
from benchmarks.workloads import PUT_KEY, Shape

#: A load that should have ended long ago.
LONGEST_SECONDS: Final = 1800.0
#: For one answer about everything that is there.
WHOLE_TIMEOUT_SECONDS: Final = 120.0


def cost(target: Target, script: Script, shape: Shape, requests: int) -> tuple[float, float]:
    """Seconds of wall time, and CPU seconds of the member, until it has applied them all."""
    before, began = target.cpu_seconds(), time.monotonic()
    native_load.run(target.servers[0].url, script, shape, requests, timeout_seconds=LONGEST_SECONDS)
    target.settle(PUT_KEY)
    return time.monotonic() - began, target.cpu_seconds() - before
