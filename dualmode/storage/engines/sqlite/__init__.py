"""The engine on the standard library's SQLite, for installations without rocksdict.

SQLite provides atomic commits, recovery and the reuse of space. It stores *blocks* of adjacent rows, because a table
with one SQL row for each row could not keep the contract of `interface.py`:

- SQLite has no checksums, and one for each row would not reveal a row that damage has hidden. Here each block has a
  checksum, and so has the *index*, which lists the blocks with their lower bounds.
- A long read transaction stops SQLite's checkpoints, so its log grows with every write. Blocks never change, so a
  snapshot needs no transaction. It keeps an index, and with it only the blocks that it can see.
- Python's `sqlite3` releases the GIL for each SQL row, so a busy thread would delay every row of a read or a flush.
- Deleting a range of SQL rows takes as long as the range is large.

The rows are a stack of *layers*. At the bottom is a *table*: one index with its blocks. Above it are one or two
*memtables* with the changes since then. A layer returns its rows in *pages*, each of which covers an interval.

A put changes only the top memtable, without any I/O. Once that is full, it is frozen under a new one. A thread reads
the affected intervals through the frozen memtable, writes them as new blocks, and commits those with the new index. The
new table then replaces both lower layers. The old blocks are *retired*. Once no table refers to them, they are deleted
when a flush or a defragmentation needs their space.

Read `blocks.py`, `memtable.py`, `table.py` and `flushing.py`, then `engine.py`. Only `database.py` contains SQL.
"""
