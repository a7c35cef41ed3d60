"""The record of every holder of a lock, which all applications of a sequence share."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from contextlib import contextmanager
from typing import NamedTuple


class Holder(NamedTuple):
    #: The create revision of its key.
    revision: int
    #: Returns whether its program still relies on the lock.
    is_held: Callable[[], bool]
    is_reader: bool = False


class Holders:
    """The present holders of each name. All programs run in one event loop, so an overlap here is a real one."""

    def __init__(self, violations):
        self._violations = violations
        self._by_name = defaultdict(list)
        #: The ranges of revisions that a total loss or a forcing has removed.
        self._lost = []

    def begin_loss(self, surviving_revision):
        """Record that the writes after a revision are about to be lost."""
        self._lost.append((surviving_revision, math.inf))

    def end_loss(self, revision):
        """Record that the cluster has continued by `revision`."""
        self._lost[-1] = self._lost[-1][0], revision

    def is_lost(self, revision):
        """Return whether the write at `revision` may be missing, so that no program can know of it."""
        return any(low < revision <= high for low, high in self._lost)

    @contextmanager
    def holding(self, name, holder, limit=1):
        """Count `holder` during the block, and report it if that exceeds the limit."""
        others = [one for one in self._by_name[name] if one.is_held() and not self.is_lost(one.revision)]
        rivals = [one for one in others if not (one.is_reader and holder.is_reader)]
        if len(rivals) >= limit and holder.is_held() and not self.is_lost(holder.revision):
            revisions = [one.revision for one in (*rivals, holder)]
            self._violations.append(f"a lock has too many holders: {name}, with the revisions {revisions}")
        self._by_name[name].append(holder)
        try:
            yield
        finally:
            self._by_name[name].remove(holder)
