"""Prefetching, which keeps the event loop from waiting for the disk when the store exceeds the page cache.

While the store is cold (`storage/cold_reads.py`), work first names its *targets*: the keys and records that it is about
to read. Threads read those (`storage/mvcc/fetching.py`), and the work then runs synchronously, exactly as it would have
without them. A prefetch that fails, is late or has the wrong targets therefore costs only time.

`prefetcher.py` schedules the threads for all kinds of work:

- Log entries name their targets when they are appended, and wait for them before they are applied (`entries.py`).
- Reads of single keys, also in transactions, wait in `member/kv/read_queue.py`.
- A range that meets a record which has not been fetched becomes incremental, and waits between its steps
  (`member/kv/incremental.py`).
- Watches wait for the previous records of past changes between their slices (`previous_records.py`).

RocksDB's binding releases the GIL only for point reads. Scans therefore stay on the event loop, where they rely on the
kernel's read-ahead, and so do all reads of the SQLite engine. Steps end by their elapsed time instead.
"""
