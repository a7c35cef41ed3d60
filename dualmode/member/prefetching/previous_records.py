"""Prefetching the previous records of past changes, for watchers that want them."""

from __future__ import annotations

from typing import Final

from dualmode.member.prefetching.prefetcher import Prefetcher
from dualmode.runtime.fair_queue import Party

_PARTY: Final = Party("", "watches")


class PreviousPrefetch:
    """The records that a watch hub's next slice needs. Without a `prefetcher`, the store never counts as cold."""

    def __init__(self, prefetcher: Prefetcher | None) -> None:
        self._prefetcher = prefetcher
        self._targets: list[bytes] = []

    @property
    def is_on(self) -> bool:
        """Whether slices should call `want`."""
        return self._prefetcher is not None and self._prefetcher.store.backend.prefetches

    def is_overdue(self, began_at: float) -> bool:
        """Return whether a slice that began at this `time.perf_counter` must end."""
        return self._prefetcher is not None and self._prefetcher.store.backend.cold_reads.is_overdue(began_at)

    def want(self, changes: list[tuple[bytes, int]]) -> bool:
        """Ask for the records that keys had before these revisions, and return whether any has to be fetched."""
        assert self._prefetcher is not None, "prefetching is off"
        targets = self._prefetcher.store.targets_before(changes)
        self._targets += targets
        return bool(targets)

    async def fetch(self) -> None:
        """Wait for the records that have been asked for."""
        if self._prefetcher is not None:
            await self._prefetcher.fetch(self._targets, _PARTY)
