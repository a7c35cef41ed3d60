"""What one run of the campaign consists of, drawn from its seed."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

#: Small volumes are drawn more often, because they have the smallest reserves and take the least time to fill.
VOLUME_MIB: Final = (256, 256, 256, 256, 256, 256, 320, 384, 512, 1024)
KINDS: Final = ("small keys", "pods", "leased keys", "large values")
WRITERS: Final = (1, 4, 30, 200)


@dataclass(frozen=True)
class Plan:
    """A cluster with one member for each of `volumes_mib`, and the writes that fill it."""

    seed: int
    volumes_mib: tuple[int, ...]
    engine: str
    kind: str
    writers: int
    #: Whether all writers use the member with the largest volume. Otherwise they are spread over all members.
    uses_roomiest: bool
    #: Another file takes all but this much of the volume that limits the quorum, and as much of the others. 0: none.
    usable_mib: int = 0

    @property
    def quorum_mib(self) -> int:
        """The size of the smallest volume that a quorum needs."""
        return sorted(self.volumes_mib)[len(self.volumes_mib) // 2]


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = Random(seed)
    size = rng.choice(VOLUME_MIB)
    volumes = list(rng.choice([(size,), (size,), (size,) * 3, (size, size, 1024), (256, size + 64, 1024)]))
    rng.shuffle(volumes)
    engine = rng.choice(("rocksdb", "sqlite"))
    sizes = tuple(min(one, 1024) for one in volumes)
    return Plan(seed, sizes, engine, rng.choice(KINDS), rng.choice(WRITERS), rng.random() < 0.5)
