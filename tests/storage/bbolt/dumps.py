"""Helpers that dump a store to a bbolt file and compare stores."""

from __future__ import annotations

import io

from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc.store import Store

CONF_STATE = b'{"voters":[1],"auto_leave":false}'


def dump_store(store: Store) -> bytes:
    """Return a snapshot of the store as a bbolt file."""
    file = io.BytesIO()
    view = store.backend.view()
    dump(view, CONF_STATE, Writer(file))
    view.close()
    return file.getvalue()


def snapshot_rows(store: Store) -> dict[bytes, bytes]:
    """Return all rows except those that a snapshot does not include."""
    return {
        row: value
        for row, value in store.backend.scan(b"", b"\xff")
        if not row.startswith((b"Bdualmode", b"Bmembers", b"Bcluster"))
        and (row, value) != (b"Bauth\x00authRevision", (1).to_bytes(8, "big"))  # A snapshot adds this default.
    }
