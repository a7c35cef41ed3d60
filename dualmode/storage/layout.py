"""The facts about a store's rows that the engines need too. `mvcc/rows.py` has the whole schema."""

from __future__ import annotations

from typing import Final

#: The store format that this release writes. It is the first byte of the state row's value. Format 2 introduced head
#: rows that refer to large records, format 3 the records family.
FORMAT: Final = 3
STATE_ROW: Final = b"M"

#: The rows from this key on are the records, which are appended in revision order.
RECORDS_FROM: Final = b"R"
#: Above every row key.
END: Final = b"\xff"

#: A record of at least this size is stored only under its revision, and its head row refers to it. RocksDB rewrites a
#: head row about ten times, while following a reference costs about 10 us per read. Readers accept either form at any
#: size, so changing this needs no migration.
LARGE_RECORD_BYTES: Final = 2 * 1024
#: A value of at least this size goes to a blob file of RocksDB. Those are read more slowly than table files,
#: because the binding computes their checksums in software.
BLOB_BYTES: Final = 16 * 1024

#: The name of the file in which the SQLite engine keeps the rows.
#: Other programs should not open it. It holds checksummed blocks, not a table of keys.
SQLITE_FILE: Final = "rows.sqlite"
