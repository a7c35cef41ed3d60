"""Tests of `dualmode.backups.planning`."""
