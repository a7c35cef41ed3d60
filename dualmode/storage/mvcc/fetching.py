"""Reading keys and records in a thread, before the event loop needs them.

A *target* is the key of a head row, or a reference to a published record. Reading a head row only brings its block into
the caches, because a write can outdate it at any moment. A record never changes, so it can be handed over.
"""

from __future__ import annotations

from typing import Final

from dualmode.storage.mvcc import large_records
from dualmode.storage.thread_reads import ThreadReads

#: The records that a thread reads with one call, unless a single one is larger, and that it hands over.
THREAD_BYTES: Final = 256 * 1024


def fetch(reads: ThreadReads, targets: list[bytes]) -> dict[bytes, bytes]:
    """Read the targets, and return up to `THREAD_BYTES` of their records by revision row."""
    heads = reads.get_many([target for target in targets if not large_records.is_reference(target)])
    references = [head for head in [*heads, *targets] if head and large_records.is_reference(head)]
    records: dict[bytes, bytes] = {}
    left_bytes = THREAD_BYTES
    for group in in_groups(references, len(references), THREAD_BYTES, THREAD_BYTES):
        left_bytes = _fetch_group(reads, group, records, left_bytes)
    return records


def _fetch_group(reads: ThreadReads, group: list[bytes], records: dict[bytes, bytes], left_bytes: int) -> int:
    """Add the records that fit into `left_bytes`, and return what is left. The others are freed on return."""
    wanted = [large_records.row_of(reference) for reference in group]
    size_bytes = large_records.estimated_bytes(group[0])
    if size_bytes > THREAD_BYTES:
        reads.touch_large(wanted[0])
        return left_bytes
    for row, record in zip(wanted, reads.get_many(wanted) if size_bytes else reads.get_unsized(wanted), strict=True):
        if record is not None and len(record) <= left_bytes:
            records[row] = record
            left_bytes -= len(record)
    return left_bytes


def in_groups(heads: list[bytes], most_references: int, most_bytes: int, unknown_bytes: int) -> list[list[bytes]]:
    """Divide heads, in order, so that each group refers to at most `most_references` records and `most_bytes`.

    A larger record is the only one of its group. A reference without a size counts as `unknown_bytes`.
    """
    groups: list[list[bytes]] = []
    start = count = total_bytes = 0
    for position, head in enumerate(heads):
        if large_records.is_reference(head):
            size_bytes = large_records.estimated_bytes(head) or unknown_bytes
            if count and (count >= most_references or total_bytes + size_bytes > most_bytes):
                groups.append(heads[start:position])
                start, count, total_bytes = position, 0, 0
            count += 1
            total_bytes += size_bytes
    return [*groups, heads[start:]] if heads else []
