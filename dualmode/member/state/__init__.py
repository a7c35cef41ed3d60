"""The replicated state machine. It is deterministic: it uses no clock, no randomness and no waiting.

The one use of randomness is the salt for a password that etcd 3.4 has proposed in plain text. As in etcd, results
depend on `--max-learners`, the quota and the options for lease checkpoints, which must therefore be equal on all
members.
"""
