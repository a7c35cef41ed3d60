"""Tests of `dualmode.backups.recording`."""
