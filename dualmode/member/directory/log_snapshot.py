"""The store's record of the point from which a start must read the log.

The row is written only after the log has recorded the snapshot, and the log is released only up to a row that has been
flushed. A crash between those steps just means that the next start reads more of the log.
"""

from __future__ import annotations

import json
from dataclasses import asdict, field
from typing import Any, Final

from dualmode.member.state.buckets import BucketRows
from dualmode.raft import ConfState
from dualmode.runtime.frozen import frozen

_BUCKET: Final = b"dualmode"
_ROW: Final = b"logSnapshot"


@frozen
class LogSnapshot:
    """A log position up to which everything is in the flushed store, with the Raft configuration at that point."""

    index: int = 0
    term: int = 0
    conf_state: ConfState = field(default_factory=ConfState)

    @classmethod
    def read(cls, rows: BucketRows) -> LogSnapshot:
        """Return the newest log snapshot recorded in the store, or one at index 0 if there is none."""
        stored = rows.bucket_get(_BUCKET, _ROW)
        if stored is None:
            return cls()
        fields: dict[str, Any] = json.loads(stored)
        conf = fields["conf_state"]
        conf_state = ConfState(
            voters=tuple(conf["voters"]),
            learners=tuple(conf["learners"]),
            voters_outgoing=tuple(conf["voters_outgoing"]),
            learners_next=tuple(conf["learners_next"]),
            auto_leave=conf["auto_leave"],
        )
        return cls(fields["index"], fields["term"], conf_state)

    def write(self, rows: BucketRows) -> None:
        """Record this log snapshot in the store, as part of the current pass."""
        rows.bucket_put(_BUCKET, _ROW, json.dumps(asdict(self)).encode())
