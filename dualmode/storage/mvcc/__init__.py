"""The multi-version (MVCC) store: keys, their history and compaction."""

from dualmode.storage.mvcc.changes import Change, Commit
from dualmode.storage.mvcc.interval import interval
from dualmode.storage.mvcc.store import Store

__all__ = ["Change", "Commit", "Store", "interval"]
