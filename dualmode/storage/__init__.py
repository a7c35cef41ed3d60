"""What a member keeps on disk: the write-ahead log, and the store that results from applying it.

The *log* (`wal/`) is authoritative, and only it is synced for a request. The *store* (`mvcc/`) holds every version of
the keys since the last compaction, the leases and etcd's other buckets. It encodes them as *rows* of bytes; a *record*
is the row of one version. The *backend* (`backend.py`) keeps the rows in an *engine* (`engines/`), and a *view* reads
them as of one moment. `bbolt/` converts between a store and etcd's snapshot files, and `failures.py` decides what each
error means. The replica owns the log and the store's batches. Only views, flushes and syncs are used in other threads.

A Put takes this path. `WriteAheadLog.append` and a sync make its entry durable. `Store.put` adds a record, a history
row and a head row to the open batch, and `Store.end_batch` writes those together with the applied index. They stay in
the engine's *memtable* until a *flush*, after which older log files may be deleted. After a crash the store has some
earlier applied index, and the entries after it are applied again.

- A small record is stored under its key and under its revision, as a serialized KeyValue (`mvcc/rows.py`), so that a
  range is one scan, and responses are built by concatenation. A large record is stored once, which avoids rewriting it.
- Sizes are exact sums of the records as bbolt would store them, so that a quota means the same as in etcd.
- `wal/sync_mark.py` explains how a truncated log is detected.

Read `mvcc/rows.py`, `engines/interface.py`, `backend.py` and `mvcc/store.py`, then `wal/log.py`.
"""
