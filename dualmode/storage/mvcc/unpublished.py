"""Removal of the rows that an interrupted entry wrote above the store's revision.

A paused entry writes its records and history rows before it publishes its revision. If the member stops in between, the
next entry to create that revision may be another one, for example after `--force-new-cluster` has accepted the loss of
the log's end. It would make those rows part of the history.
"""

from __future__ import annotations

from typing import Final

from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import keyvalue, replaced_records, rows

#: The size of the write batches that remove the rows.
_BATCH_BYTES: Final = 1024 * 1024


def remove_rows_above(backend: Backend, revision: int) -> int:
    """Remove the records above `revision` and their history rows, and return the number of records.

    Each record is removed together with its history row, so an interrupted removal is completed by the next one.
    """
    batch, count = backend.new_batch(), 0
    for row, record in backend.scan(rows.revision_row(revision + 1, 0), rows.REVISION_END):
        main, sub, _ = rows.revision_of(row)
        batch.delete(row)
        key = keyvalue.key_of(record)
        batch.delete(rows.history_row(key, main, sub))
        batch.delete(replaced_records.row_of(main, key))
        count += 1
        if batch.size_in_bytes() >= _BATCH_BYTES:
            backend.write(batch)
            batch = backend.new_batch()
    if count:
        backend.write(batch)
    return count
