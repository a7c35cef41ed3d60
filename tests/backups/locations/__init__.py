"""Tests of `dualmode.backups.locations`."""
