"""The servers, ctl and embedded clusters work without Linux-only system calls, as they must on macOS."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PROBE = "from dualmode.runtime import platform; print(type(platform.new_poll_set()), platform.parent_death_signal())"


def run_without_linux(*arguments):
    path = os.pathsep.join([str(Path(__file__).with_name("without_linux")), os.environ.get("PYTHONPATH", "")])
    environment = {**os.environ, "PYTHONPATH": path}
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=600)


def test_without_linux_calls_the_runtime_uses_selectors_and_no_parent_death_signal():
    """With Linux-only calls hidden, PROBE prints the poller's type and the signal sent when the parent process dies."""
    assert run_without_linux("-c", PROBE).stdout.endswith("_SelectorPollSet'> None\n")


@pytest.mark.full
def test_the_end_to_end_tests_pass_without_linux_only_system_calls(tmp_path):
    tests = ["tests/test_end_to_end.py", "tests/runtime/test_platform.py"]
    result = run_without_linux("-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/run", *tests)
    assert result.returncode == 0, result.stdout + result.stderr
