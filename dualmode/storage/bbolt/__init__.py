"""Read and write files of bbolt, etcd's storage engine: the format of snapshots and of etcd's `member/snap/db`.

A snapshot is a bbolt file with etcd's buckets, and followers receive the same format (`dump.py`). The revision records
are copied byte for byte, so `HashKV` is preserved. As in etcd, `--bump-revision` adds one empty record. The structure
of a file is validated before use, but bbolt's data pages have no checksums: only the trailing SHA-256 detects a changed
value.
"""
