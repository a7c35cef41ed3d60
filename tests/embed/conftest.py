"""Fixtures for the tests of embedding."""

import pytest

from tests.embed.environments import environment
from tests.embed.projects import PACKAGES
from tests.harness.python_clients import CannotInstallError


@pytest.fixture(scope="module")
def python() -> str:
    try:
        return environment(PACKAGES)
    except CannotInstallError as error:
        pytest.skip(f"pip cannot install the dependencies of the projects: {error}")
