"""The owner of the Raft node, the write-ahead log and the store, which proposes, persists, applies and responds."""
