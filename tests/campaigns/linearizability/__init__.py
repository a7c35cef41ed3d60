"""A linearizability checker for real servers under injected faults (see README.md)."""
