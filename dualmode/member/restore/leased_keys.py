"""The pages in which a member lists its leased keys, so that a preview can compare them with a backup's."""

from __future__ import annotations

from typing import Final

from dualmode.api import dualmodepb
from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.view import View

#: A page ends after this many keys, or once their names have this size.
PAGE_KEYS: Final = 2000
_PAGE_BYTES: Final = 1 << 20
_PREFIX_BYTES: Final = len(rows.attachment_prefix(0))


def read_page(view: View, position: bytes) -> dualmodepb.RestoreResponse:
    """Return the leased keys from `position` on, and the next position if more may follow. Runs in a thread."""
    page, size_bytes = dualmodepb.RestoreResponse(), 0
    for row, _ in view.scan(rows.ATTACHMENT + position, rows.BUCKET):
        if len(page.leased_keys) == PAGE_KEYS or size_bytes >= _PAGE_BYTES:
            page.next_position = row[len(rows.ATTACHMENT) :]
            break
        key = row[_PREFIX_BYTES:]
        if (head := view.get(rows.HEAD + key)) is not None:
            kv = large_records.record_of(view, head)
            revision = keyvalue.number_of(kv, keyvalue.MOD_REVISION_TAG)
            page.leased_keys.add(key=key, mod_revision=revision, record_bytes=len(kv))
            size_bytes += len(key)
    return page
