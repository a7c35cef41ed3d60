"""The manual's runbooks work as written, in order; only the address is changed."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.week.page import blocks, moved, operators_environment, own_address


@pytest.mark.slow
def test_a_cluster_is_lost_and_restored(tmp_path: Path) -> None:
    environment = operators_environment(tmp_path)
    commands = moved("\n".join(blocks().values()), own_address())
    told = tmp_path / "told"
    with told.open("w") as output:  # not a pipe, which the members would keep open
        command = ["bash", "-e", "-c", commands]
        shell = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=output, stderr=output)
    try:
        shell.wait(timeout=300)
    except subprocess.TimeoutExpired:
        shell.kill()
        logs = "\n".join(f"{log.name}: {log.read_text()[-1500:]}" for log in tmp_path.glob("*.log"))
        pytest.fail(f"the page's commands did not end:\n{told.read_text()[-3000:]}\n{logs}")
    finally:
        _end(tmp_path)
    printed = told.read_text()
    assert shell.returncode == 0, printed
    assert printed.count("hello\nworld\n") == 3, printed
    assert printed.count("hello\nagain\n") == 1, printed


def _end(folder: Path) -> None:
    """Kill the processes that the runbooks leave running."""
    for file in folder.glob("*.pid"):
        try:
            os.kill(int(file.read_text()), signal.SIGKILL)
        except ProcessLookupError:
            continue
