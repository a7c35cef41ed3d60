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
    #: The length of a key after its prefix. The tombstones of long keys can take more space than their values.
    key_bytes: int
    #: Whether keys are written in random order, which makes the engines rewrite much more.
    is_scattered: bool
    #: Whether the operator keeps deleting for as long as an error offers a smaller deletion, and only then compacts.
    is_impatient: bool
    #: Unless this is 0, another file takes all but this much and the reserve. Larger volumes keep more, in proportion.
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
    kind, writers, uses_roomiest = rng.choice(KINDS), rng.choice(WRITERS), rng.random() < 0.5
    key_bytes, is_scattered, is_impatient = rng.choice((40, 200)), rng.random() < 0.5, rng.random() < 0.5
    return Plan(seed, sizes, engine, kind, writers, uses_roomiest, key_bytes, is_scattered, is_impatient)
