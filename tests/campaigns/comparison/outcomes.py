"""What a step did on one program, and how that differs from the oracles."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

#: CPU time is reported above a factor times the oracle's plus the margin. Plain Python is allowed more against etcd.
_ETCD_FACTOR: Final = 5
_RELEASE_FACTOR: Final = 2
_CPU_MARGIN_SECONDS: Final = 0.15
_MEMORY_MARGIN_MIB: Final = 128
_WAITING_MARGIN_SECONDS: Final = 2
_LATENCY_MARGIN_SECONDS: Final = 0.5
#: The memory that docs/deploying.md recommends for a process. etcd often needs more, so it cannot be the oracle.
RECOMMENDED_MIB: Final = 512


class CallError(Exception):
    """A failure that a client saw. Programs are compared by its `kind`, because their messages differ."""

    def __init__(self, kind: str, detail: str = "") -> None:
        super().__init__(kind, detail)
        self.kind, self.detail = kind, detail


@dataclass(frozen=True)
class Usage:
    """The cost of a step to the members or to the proxy. Memory is that of the largest process."""

    cpu_seconds: float
    peak_mib: float
    #: The rise of the peak above the memory that earlier steps left allocated.
    added_mib: float


@dataclass
class Outcome:
    """The result of one step on one program."""

    #: The number of failures, by kind and message.
    failures: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    seconds: float = 0.0
    #: The part of `seconds` in which all clients and servers slept.
    idle_seconds: float = 0.0
    usage: dict[str, Usage] = field(default_factory=dict)
    #: The time of the slowest call of each kind, in the steps that measure it.
    slowest_seconds: dict[str, float] = field(default_factory=dict)
    #: Observations that are printed but not judged.
    notes: list[str] = field(default_factory=list)

    def check(self, condition: object, kind: str, detail: str = "") -> None:
        """Record a failure unless `condition` is true."""
        if not condition:
            self.failures[kind][detail] += 1

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record and suppress a `CallError` of the block."""
        try:
            yield
        except CallError as error:
            self.failures[error.kind][error.detail] += 1


@dataclass(frozen=True)
class Finding:
    """One way in which this checkout did worse than `oracles`."""

    kind: str
    details: tuple[str, ...]
    oracles: tuple[str, ...]
    is_cost: bool = False


def failures_only_here(here: Outcome, oracles: Mapping[str, Outcome]) -> list[Finding]:
    """Return the failures that at least one oracle lacks."""
    return [
        Finding(kind, tuple(details), lacking)
        for kind, details in here.failures.items()
        if (lacking := tuple(name for name, outcome in oracles.items() if kind not in outcome.failures))
    ]


def excessive_costs(here: Outcome, oracles: Mapping[str, Outcome], limit_mib: int) -> list[Finding]:
    """Return the large differences in cost. A step that was cut short has done other work, and is not compared."""
    found = [
        (f"memory of the {role}", f"{usage.peak_mib:.0f} MiB against {limit_mib}", "the manual")
        for role, usage in here.usage.items()
        if usage.peak_mib > limit_mib and usage.added_mib > _MEMORY_MARGIN_MIB
    ]
    is_complete = not any(kind.endswith(("hangs", "fails")) for kind in here.failures)
    for name, there in oracles.items():
        if here.usage and is_complete and there.failures.keys() <= here.failures.keys():
            factor = _ETCD_FACTOR if name == "etcd" else _RELEASE_FACTOR
            found += [(kind, detail, name) for kind, detail in _differences(here, there, factor)]
    return [Finding(kind, (detail,), (name,), is_cost=True) for kind, detail, name in found]


def _differences(here: Outcome, there: Outcome, factor: float) -> Iterator[tuple[str, str]]:
    if min(here.idle_seconds - 2 * there.idle_seconds, here.seconds - there.seconds) > _WAITING_MARGIN_SECONDS:
        yield "waiting", f"idle for {here.idle_seconds:.1f} s against {there.idle_seconds:.1f}"
    for call in sorted(here.slowest_seconds.keys() & there.slowest_seconds.keys()):
        taken, usual_seconds = here.slowest_seconds[call], there.slowest_seconds[call]
        if taken > factor * usual_seconds + _LATENCY_MARGIN_SECONDS:
            yield f"slowest {call}", f"{taken:.2f} s against {usual_seconds:.2f}"
    for role in sorted(here.usage.keys() & there.usage.keys()):
        used, usual = here.usage[role], there.usage[role]
        if used.cpu_seconds > factor * usual.cpu_seconds + _CPU_MARGIN_SECONDS:
            yield f"CPU time of the {role}", f"{used.cpu_seconds:.2f} s against {usual.cpu_seconds:.2f}"
        if used.added_mib > _MEMORY_MARGIN_MIB and used.peak_mib > 2 * usual.peak_mib + _MEMORY_MARGIN_MIB:
            yield f"memory of the {role}", f"{used.peak_mib:.0f} MiB against {usual.peak_mib:.0f}"
