"""etcd 3.6's `--feature-gates`, and how they combine with the older flags for the same features."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dualmode.config.kinds import BOOL
from dualmode.config.values import Values

#: Each gate, with the group gate (AllAlpha or AllBeta) that also controls it.
GATES: Final = {
    "InitialCorruptCheck": "AllAlpha",
    "CompactHashCheck": "AllAlpha",
    "LeaseCheckpoint": "AllAlpha",
    "LeaseCheckpointPersist": "AllAlpha",
    "StopGRPCServiceOnDefrag": "AllAlpha",
    "SetMemberLocalAddr": "AllAlpha",
    "PriorityRequest": "AllAlpha",
    "TxnModeWriteWithSharedBuffer": "AllBeta",
    "FastLeaseKeepAlive": "AllBeta",
    "NonBlockingDefrag": "AllBeta",
}


#: Gates that have no effect here. They are accepted so that etcd command lines keep working.
IGNORED_GATES: Final = frozenset(
    {"PriorityRequest", "TxnModeWriteWithSharedBuffer", "FastLeaseKeepAlive", "NonBlockingDefrag"}
)


def parse_gates(parts: Iterable[str]) -> dict[str, bool]:
    """Parse `Name=true` items. Raises ValueError with etcd's wording."""
    gates: dict[str, bool] = {}
    for part in parts:
        name, separator, text = part.partition("=")
        if not separator:
            raise ValueError(f"missing bool value for feature gate: {part}")
        if name not in GATES and name not in ("AllAlpha", "AllBeta"):
            raise ValueError(f"unrecognized feature gate: {name}")
        try:
            gates[name] = BOOL.parse(text.strip())
        except ValueError as error:
            raise ValueError(f"invalid value of {name}: {error}") from None
    return gates


def has_gate(values: Values, gate: str) -> bool:
    """Return whether a feature that has only a gate, and is off by default, is enabled."""
    gates = parse_gates(values["feature-gates"])
    return gates.get(gate, gates.get(GATES[gate], False))


def is_enabled(values: Values, gate: str, option: str) -> bool:
    """Return whether a feature is enabled, by its own gate, else its group gate, else the older flag `option`.

    Explicitly setting the older flag to true enables the feature regardless of the gates.
    """
    gates = parse_gates(values["feature-gates"])
    by_gate = gates.get(gate, gates.get(GATES[gate]))
    if by_gate is None or values.is_given(option):
        return bool(by_gate) or bool(values[option])
    return by_gate
