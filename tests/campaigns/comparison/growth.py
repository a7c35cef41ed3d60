"""The criteria for steps that run long enough to show a leak."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Final

from tests.campaigns.comparison.outcomes import Outcome
from tests.campaigns.soak.measure import growth

#: With fewer samples, caches are still filling after the warm-up.
MINIMUM_SAMPLES: Final = 40


def _usual_peak(values: Sequence[float]) -> float:
    """Return the 90th percentile. A member's memory drops by a sixth every few minutes, so its median is unsteady."""
    return sorted(values)[len(values) * 9 // 10]


#: The permitted growth from the second quarter of the samples to the last, and the level that is compared.
_ALLOWED: Final = {
    "disk use": (0.15, max),  # It fluctuates, because the WAL is released 64 MiB at a time.
    "memory": (0.05, median),
    "peak memory": (0.05, _usual_peak),
    "descriptor count": (0.2, _usual_peak),
    "Put latency": (0.5, median),
    "Range latency": (0.5, median),
}


def check_growth(outcome: Outcome, samples: Mapping[str, Sequence[float]]) -> None:
    """Record a failure for each measure that has not levelled off. A name may end in `of PROCESS`."""
    for name, values in samples.items():
        if len(values) >= MINIMUM_SAMPLES and all(values):
            allowed, level = _ALLOWED[name.partition(" of ")[0]]
            fraction = growth(values, level)
            outcome.notes.append(f"{name} {fraction:+.1%}")
            outcome.check(fraction <= allowed, f"{name} grows", f"by {fraction:.1%}")
