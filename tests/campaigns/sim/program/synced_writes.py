"""The invariant that the log writer completes a write only after a sync of it has succeeded.

Only this mode runs the real sync thread. `tests.campaigns.sim.durability` checks that votes and acknowledgements wait
for the completion.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from dualmode.member.replica.log_writer import LogWrite, LogWriter
from dualmode.storage.wal import WriteAheadLog
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.trace import Violation


@contextmanager
def checking_synced_writes() -> Iterator[None]:
    """End the run if the invariant is violated during the block."""
    mark_synced, complete = WriteAheadLog._mark_synced, LogWriter._complete

    def note_sync(wal: Any) -> None:
        mark_synced(wal)
        wal.synced_bytes = wal.written_bytes

    def check_completion(writer: LogWriter, write: LogWrite) -> None:
        is_synced = write.is_appended and getattr(writer._wal, "synced_bytes", 0) == writer.written_bytes
        if write.must_sync and writer._fsync and not is_synced:
            KERNEL.abort(Violation(f"{KERNEL.running.process.name} completes a write before the sync"))
        complete(writer, write)

    with patch.object(WriteAheadLog, "_mark_synced", note_sync), patch.object(LogWriter, "_complete", check_completion):
        yield
