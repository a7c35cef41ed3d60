"""The replicated state machine. It is deterministic: it uses no clock, no randomness and no waiting."""
