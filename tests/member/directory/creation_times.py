"""The creation times of files, by which a member recognises a copy."""

import tempfile

import pytest

from dualmode.runtime import platform
from tests.harness.waiting import eventually


def creation_time_now() -> int:
    with tempfile.TemporaryFile() as file:
        return platform.creation_time_ns(file.fileno())


def wait_for_later_creation_times() -> None:
    now = creation_time_now()
    eventually(lambda: creation_time_now() > now, "the kernel's clock ticks")


needs_creation_times = pytest.mark.skipif(not creation_time_now(), reason="the file system has no creation times")
