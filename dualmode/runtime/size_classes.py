"""The rule by which a pool of the memory budget admits a claim: a table of size classes.

A claim belongs to every class whose size and kind of connection it matches, and is admitted if one of them is open.
A class closes when the pool's use or the use of its reserve reaches the class's mark. The smaller a class's claims,
the later it closes, so large transfers cannot keep small ones waiting.

Example: `responses` at a memory limit of 512 MiB has a limit of 32 MiB and a reserve of 64 MiB. Forty slow clients hold
1 MiB each, so the first class is closed. A forty-first reads 1 MiB: it holds nothing, which makes it light, and only
40 MiB of the reserve are used, so it is admitted. Once it holds 2 MiB, its next read waits. With 64 slow clients the
reserve is used up, and only the classes for up to 256 KiB are still open.

These are the classes of that pool:

    connection          largest claim   while the pool holds under   and the reserve under
    any                 any             32 MiB                       any
    READING             32 KiB          208 MiB                      any
    holds under 2 MiB   32 KiB          192 MiB                      80 MiB
    holds under 2 MiB   256 KiB         192 MiB                      72 MiB
    holds under 2 MiB   2 MiB           any                          64 MiB
    holds under 2 MiB   32 MiB          96 MiB                       64 MiB
"""

from __future__ import annotations

from typing import Final

#: The kinds of connection that a class admits: all, those that hold less than the pool's `light_bytes`, and those
#: whose output stays within the pool's allowance with the claim, apart from streams that their client has paused.
ALL: Final = 0
LIGHT: Final = 1
READING: Final = 2

UNLIMITED: Final = 1 << 61
#: The position in the table of the class that holds every claim of up to `light_bytes` by a light connection.
LIGHT_CLASS: Final = 4


class SizeClass:
    """Claims of up to `most_bytes` by one kind of connection, and the marks at which a pool stops admitting them."""

    __slots__ = ("connections", "most_bytes", "reserve_mark_bytes", "used_mark_bytes")

    def __init__(self, connections: int, most_bytes: int, used_mark_bytes: int, reserve_mark_bytes: int) -> None:
        self.connections = connections
        self.most_bytes = most_bytes
        self.used_mark_bytes = used_mark_bytes
        self.reserve_mark_bytes = reserve_mark_bytes

    def is_open(self, used_bytes: int, reserve_used_bytes: int) -> bool:
        """Return whether a pool with this much in use admits the class."""
        return used_bytes < self.used_mark_bytes and reserve_used_bytes < self.reserve_mark_bytes


def size_classes(limit: int, reserve: int, ceiling: int, light: int, allowance: int, large: int) -> list[SizeClass]:
    """Return the classes of a pool with these sizes in bytes, in the order in which waiting claims are served."""
    # fmt: off
    return [
        #         who      claims up to      while the pool is below  and its reserve below
        SizeClass(ALL,     UNLIMITED,        limit,                   UNLIMITED),
        SizeClass(READING, allowance,        ceiling + limit // 2,    UNLIMITED),
        SizeClass(LIGHT,   light // 64,      ceiling,                 reserve + limit // 2),
        SizeClass(LIGHT,   light // 8,       ceiling,                 reserve + limit // 4),
        SizeClass(LIGHT,   light,            UNLIMITED,               reserve),
        # The reserve counts only the first `light` bytes of these, so the pool's use has to bound them.
        SizeClass(LIGHT,   reserve // 2 - 1, large,                   reserve),
    ]
    # fmt: on
