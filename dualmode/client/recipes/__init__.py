"""Coordination recipes built on the client core: leases, locks, elections, mirrors and retrying transactions."""
