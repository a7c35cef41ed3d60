"""The engine on RocksDB, through the binding `rocksdict`. Begin with `engine.py`, which lists its iterators' pitfalls.

- Records have their own column family (`column_families.py`), which avoids most of RocksDB's rewriting.
- All levels use LZ4, because RocksDB's syncs delay those of the write-ahead log, and so files should move down without
  a rewrite. There is no rate limiter, because it would also stall flushes.
- Large values go to blob files, also with LZ4. Table files would serve them for about the same CPU time, but rewrite
  them at every level. The files can be many times smaller than the data, so their size says nothing about a snapshot's.
- Compacted records are reclaimed lazily (`options.py`). They are scattered over all files, so doing that after each
  compaction would rewrite the store.
- Files and compactions are sized to fit into the disk's reserve (`options.py`), so a full store can still shrink.
  A defragmentation pauses while reads keep the files that it has replaced (`compaction_steps.py`).
- `memtable_flushing.py` decides when to flush, and lets the store survive a full disk. It also flushes once scans have
  spent too much on deleted rows (`tombstones.py`), because a queue would slow down with every job. Flushing after a
  fixed number of deletions would burden stores that never scan them.
- `shared_files.py` links the files for a snapshot, and verifies those of another member.

The binding's `compact_range` hides errors, a column family's handle keeps the database open, and writing and ingesting
table files holds the GIL.

rocksdict appears to be dormant, and we know of no other binding with the features that this engine uses. The data does
not depend on it: the files are RocksDB's, in a table format that older versions read too. RocksDB's C API could be
called through cffi instead, but that needs the system's library and more CPU time.
"""
