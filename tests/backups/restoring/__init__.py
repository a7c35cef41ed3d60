"""Tests of `dualmode.backups.restoring`."""
