"""The etcd server mode (`dualmode member`): client services, the Raft replica and the replicated state machine."""
