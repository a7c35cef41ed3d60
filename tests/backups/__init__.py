"""Tests of backups in directories and object stores."""
