"""Tests of `dualmode.backups.format`."""
