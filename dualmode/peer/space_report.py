"""The free disk space that a member reports to its peers.

A report travels as the context of a link heartbeat. etcd and earlier releases discard such a heartbeat whole.
"""

from __future__ import annotations

import struct
from typing import Final

from dualmode.runtime.frozen import frozen

_FORMAT: Final = struct.Struct(">Qqqq")


@frozen
class SpaceReport:
    """A member's disks when it had applied `applied_index`. A disk's *margin* is what is free beyond its reserve."""

    applied_index: int
    #: The smaller margin of the log's disk and the store's.
    margin_bytes: int
    store_margin_bytes: int
    store_free_bytes: int

    def encode(self) -> bytes:
        """Return the context of a link heartbeat."""
        return _FORMAT.pack(self.applied_index, self.margin_bytes, self.store_margin_bytes, self.store_free_bytes)


def decode_report(context: bytes) -> SpaceReport | None:
    """Return the report in a link heartbeat's context, if it has one. A later release may append fields."""
    return SpaceReport(*_FORMAT.unpack_from(context)) if len(context) >= _FORMAT.size else None
