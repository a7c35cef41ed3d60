"""Reads that belong to the response of a write, but are too large to be done while its entry is applied."""

from __future__ import annotations

from dualmode.api import etcdserverpb
from dualmode.storage.view import View

#: Changes to apply on top of a view, in key order: (key, KeyValue), with None for a deletion.
Overlay = list[tuple[bytes, bytes | None]]


class DeferredRange:
    """A range, or the previous values of a deletion, that is read incrementally."""

    def __init__(
        self,
        request: etcdserverpb.RangeRequest,
        header_field: bytes,
        revision: int,
        overlay: Overlay,
        stored_parts: list[tuple[bytes, bytes]] | None = None,
    ) -> None:
        self.request = request
        self.header_field = header_field
        #: The revision to read from the view, or 0 for its newest.
        self.revision = revision
        #: Changes that the range must see but that the view lacks.
        self.overlay = overlay
        #: The keys and range ends to read from the view, if the entry had deleted the rest. None means everything.
        self.stored_parts = stored_parts


class DeferredRanges:
    """The deferred reads of one entry, and the view that they read."""

    def __init__(self, view: View) -> None:
        self.view = view
        #: Positions count all executed ranges of the entry, including nested ones, from 0.
        self.by_position: dict[int, DeferredRange] = {}
        #: The previous values of deletions, whose positions are counted in the same way.
        self.previous_by_position: dict[int, DeferredRange] = {}
