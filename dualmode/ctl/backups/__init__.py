"""Scheduled backups: taking, verifying, encrypting and pruning snapshots."""
