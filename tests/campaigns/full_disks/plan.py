"""What one run of the campaign consists of, drawn from its seed."""

from __future__ import annotations

from dataclasses import dataclass, replace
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
    #: Whether all members are on one volume. The items of `volumes_mib` are then equal.
    is_shared: bool = False
    #: The name of a member that is down from before the first write.
    absent: str = ""
    #: Whether a program first deletes as much as it may through all members at the same moment.
    has_clean_up: bool = False
    #: The size of a file that is removed before that, so that the deletions find a margin.
    removed_mib: int = 0

    @property
    def sizes_mib(self) -> dict[str, int]:
        """The size of each member's volume, by name."""
        return {f"m{number}": size for number, size in enumerate(self.volumes_mib, 1)}

    @property
    def quorum_mib(self) -> int:
        """The size of the smallest volume that a quorum needs."""
        present = [size for name, size in self.sizes_mib.items() if name != self.absent]
        return sorted(present, reverse=True)[len(self.volumes_mib) // 2]


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = Random(seed)
    size = rng.choice(VOLUME_MIB)
    volumes = list(rng.choice([(size,), (size,) * 3, (size,) * 3, (size, size, 1024), (256, size + 64, 1024)]))
    rng.shuffle(volumes)
    engine = rng.choice(("rocksdb", "sqlite"))
    sizes = tuple(min(one, 1024) for one in volumes)
    kind, writers, uses_roomiest = rng.choice(KINDS), rng.choice(WRITERS), rng.random() < 0.5
    key_bytes, is_scattered, is_impatient = rng.choice((40, 200, 2000)), rng.random() < 0.5, rng.random() < 0.5
    plan = Plan(seed, sizes, engine, kind, writers, uses_roomiest, key_bytes, is_scattered, is_impatient)
    if len(sizes) == 1:
        return plan
    is_shared = len(set(sizes)) == 1 and rng.random() < 0.6
    absent, has_clean_up = rng.choice(("", "", "", "", "m1", "m2", "m3")), rng.random() < 0.6
    removed_mib = rng.choice((0, 16)) if has_clean_up else 0
    return replace(plan, is_shared=is_shared, absent=absent, has_clean_up=has_clean_up, removed_mib=removed_mib)
