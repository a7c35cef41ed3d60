"""Measure a deployment's CPU time per operation, alternating between programs."""

from __future__ import annotations

import time
from collections.abc import Callable
from statistics import median
from typing import Final

from benchmarks.load.result import LoadFailedError, Result
from benchmarks.tables import Row
from tests.harness import costs

#: A function that runs a load for the given seconds, and returns the CPU microseconds per operation.
Sampler = Callable[[float], float]

#: After the last response, followers still apply entries, and that cost belongs to the run.
_SETTLE_SECONDS: Final = 0.03
#: A member has finished its background work once it uses less CPU time than this in a second.
_IDLE_CPU_SECONDS: Final = 0.02
_MAX_BACKGROUND_SECONDS: Final = 1800


def settled_cpu_seconds(pid: int) -> float:
    """Return a member's CPU time once its background work has finished."""
    used = costs.cpu_seconds(pid)
    for _ in range(_MAX_BACKGROUND_SECONDS):
        time.sleep(1)
        before, used = used, costs.cpu_seconds(pid)
        if used - before < _IDLE_CPU_SECONDS:
            break
    return used


def cpu_microseconds(cpu_seconds: Callable[[], float], run: Callable[[], Result]) -> float:
    """Call `run`, and return the growth of `cpu_seconds` per operation. Raises `LoadFailedError` if a call failed."""
    before = cpu_seconds()
    result = run()
    time.sleep(_SETTLE_SECONDS)
    if result.failed or not result.operations:
        raise LoadFailedError(f"{result.operations} operations succeeded and {result.failed} failed")
    return (cpu_seconds() - before) / result.operations * 1e6


def measure_in_turn(samplers: dict[str, Sampler], seconds: float, repetitions: int) -> Row:
    """Return each sampler's median after a warm-up run. Their order rotates, so that noise affects all equally."""
    names = list(samplers)
    samples: dict[str, list[float]] = {name: [] for name in names}
    for sampler in samplers.values():
        sampler(seconds / 5)
    for _ in range(repetitions):
        for name in names:
            samples[name].append(samplers[name](seconds))
        names.append(names.pop(0))
    return {name: median(found) for name, found in samples.items()}
