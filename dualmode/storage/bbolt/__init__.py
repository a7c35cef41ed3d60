"""Read and write files of bbolt, etcd's storage engine: the format of snapshots and of etcd's `member/snap/db`."""
