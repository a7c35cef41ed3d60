"""Fixtures for the tests of the state machine and of the services that use it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.member.state.harness import ApplierHarness


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """An empty store."""
    backend = Backend.open(tmp_path / "store")
    yield Store(backend)
    backend.close()


@pytest.fixture
def harness(store: Store) -> ApplierHarness:
    """An applier on an empty store."""
    return ApplierHarness(store)


@pytest.fixture
def other_harness(tmp_path: Path) -> Iterator[ApplierHarness]:
    """A second, independent applier for comparing two ways of doing the same thing."""
    backend = Backend.open(tmp_path / "other")
    yield ApplierHarness(Store(backend))
    backend.close()
