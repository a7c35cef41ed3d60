"""Fixtures for the tests of backups."""

from tests.backups.s3_server import s3

__all__ = ["s3"]
