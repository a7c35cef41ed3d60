"""Taking snapshots and backups, and preparing and confirming a restore. `commands/backups.py` is the entry."""
