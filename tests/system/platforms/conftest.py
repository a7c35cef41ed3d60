"""The platform tests run only through their make targets, which install what they need."""

import os
import shutil

import pytest


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """Return a directory for an enclosure. Its logs stay in upper/var/log, but its images and volumes are deleted."""
    if not os.environ.get("TEST_PLATFORMS"):
        pytest.skip("run `make image test-platforms`, as root")
    path = tmp_path_factory.mktemp("enclosure")
    yield path
    for storage in (path / "storage", *path.glob("*/storage")):
        shutil.rmtree(storage, ignore_errors=True)
