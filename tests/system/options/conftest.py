"""Fixtures of the option tests."""

from __future__ import annotations

import pytest
import trio.testing

from tests.edge.certificates import Certificates, make


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """A CA with a server certificate for loopback and a client certificate for `alice`."""
    return make(tmp_path_factory.mktemp("certs"))


@pytest.fixture
def clock() -> trio.testing.MockClock:
    """A clock that runs in real time and can also jump, for members, which wait for threads."""
    return trio.testing.MockClock(rate=1)
