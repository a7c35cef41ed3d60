"""Fixtures for the storage tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    """An empty backend in `tmp_path / "store"`."""
    backend = Backend.open(tmp_path / "store")
    yield backend
    backend.close()


@pytest.fixture
def store(backend: Backend) -> Store:
    """An empty store."""
    return Store(backend)
