"""Print the servers' logs when a test fails."""

from tests.harness.failure_logs import pytest_runtest_makereport  # noqa: F401
