"""Keep tests that are marked `anyio` on asyncio. anyio would also run them on trio, which dualmode installs."""

import pytest


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    return "asyncio"
