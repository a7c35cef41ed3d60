"""A pytest hook that adds the logs of all running servers to the report of a failed test. Import it in a conftest."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from tests.harness.processes import RUNNING


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections.extend((f"log of {server.name}", server.describe()) for server in list(RUNNING))
    return report
