"""A few rounds of SIGKILL under load. `python -m tests.interop.crash --rounds 100` runs more."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.crash import crash_rounds
from tests.interop.server_under_test import start_server_under_test
from tests.interop.servers import Server, start_dualmode

pytestmark = pytest.mark.interop


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    """A dedicated server, because the tests kill it."""
    with start_server_under_test(tmp_path) as server:
        yield server


def test_nothing_acknowledged_is_lost_in_a_crash(server: Server) -> None:
    """Each round kills the server under load and checks its data. The result counts the acknowledged writes."""
    assert crash_rounds(server, rounds=4, seed=1) > 50


def test_the_crash_test_detects_a_server_that_restarts_with_older_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with start_dualmode(tmp_path) as server:
        server.stop()
        shutil.copytree(server.data_directory, tmp_path / "older")
        server.start()

        def restart_with_older_data() -> None:
            shutil.rmtree(server.data_directory)
            shutil.copytree(tmp_path / "older", server.data_directory)
            server.start()

        monkeypatch.setattr(server, "restart_after_kill", restart_with_older_data)
        with pytest.raises(AssertionError, match="has lost the write"):
            crash_rounds(server, rounds=20, seed=1)
