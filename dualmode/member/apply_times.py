"""Decides: how long entries take to be applied, by what they do, for who asks for it (`--metrics extensive`).

The applier's table of effects gets a clock around each, so that nobody else pays for one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.state.applier import Applier, Effect
from dualmode.runtime.metrics import Histogram, exponential_buckets

#: etcd's.
BOUNDS_SECONDS: Final = exponential_buckets(0.0001, 2, 20)
_VERSION: Final = "v3"


def time_effects(applier: Applier, now: Callable[[], float]) -> dict[tuple[str, ...], Histogram]:
    """(version, operation, whether it was done: "true" or "false") -> seconds, for etcd_server_apply_duration_seconds.
    `now` gives seconds on a clock that only goes forward."""
    fields = etcdserverpb.InternalRaftRequest.DESCRIPTOR.fields_by_number
    histograms: dict[tuple[str, ...], Histogram] = {}
    for kind, effect in list(applier.effects.items()):
        if kind in fields:
            operation = "".join(part.capitalize() for part in fields[kind].name.split("_"))
            done, refused = Histogram(BOUNDS_SECONDS), Histogram(BOUNDS_SECONDS)
            histograms[_VERSION, operation, "true"], histograms[_VERSION, operation, "false"] = done, refused
            applier.effects[kind] = _timed(effect, done, refused, now)
    return histograms


def _timed(effect: Effect, done: Histogram, refused: Histogram, now: Callable[[], float]) -> Effect:
    def apply(request: Any) -> bytes:
        began = now()
        try:
            answer = effect(request)
        except RpcError:
            refused.observe(now() - began)
            raise
        done.observe(now() - began)
        return answer

    return apply
