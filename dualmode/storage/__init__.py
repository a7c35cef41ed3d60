"""On-disk state: the write-ahead log, the RocksDB backend, the multi-version store and leases."""
