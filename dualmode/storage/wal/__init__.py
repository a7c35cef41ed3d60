"""The write-ahead log (WAL), in etcd's format. After a crash the store is brought up to date from it."""

from dualmode.storage.wal.log import Recovered, WriteAheadLog
from dualmode.storage.wal.records import LogEntry
from dualmode.storage.wal.recovery import read_snapshots

__all__ = ["LogEntry", "Recovered", "WriteAheadLog", "read_snapshots"]
