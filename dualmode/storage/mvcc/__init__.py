"""The multi-version (MVCC) store: keys, their history and compaction."""
