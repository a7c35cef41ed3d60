"""Setting up on a machine whose PATH has no supported Python."""

import os
import platform
import shutil
import subprocess
from pathlib import Path

import pytest

import dualmode

ROOT = Path(__file__).parents[3]
PYTHON = ROOT / "build" / "python-3.13"
UNSUPPORTED_PYTHON = ROOT / "build" / "python-3.10" / "bin" / "python3"
pytestmark = [pytest.mark.full, pytest.mark.plain]
needs_uv = pytest.mark.skipif(
    not (shutil.which("uv") and PYTHON.exists()), reason="needs uv and Python 3.13, which `.ci/run --full` installs"
)


def environment(home, programs):
    """Return variables with which only `programs` are on the PATH, and uv has Python 3.13 without a download."""
    (home / "bin").mkdir()
    for program in ("make", "expr", "getconf", "find", "rm", "touch", *programs):
        (home / "bin" / program).symlink_to(shutil.which(program))
    managed = home / "pythons" / f"cpython-3.13.0-linux-{platform.machine()}-gnu"
    managed.mkdir(parents=True)
    for directory in ("bin", "lib"):
        (managed / directory).symlink_to(PYTHON / directory)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "PYTHON"))}
    return inherited | {
        "PATH": str(home / "bin"),
        "UV_PYTHON_DOWNLOADS": "never",
        "UV_PYTHON_INSTALL_DIR": str(home / "pythons"),
        "UV_TOOL_DIR": str(home / "tools"),
        "UV_TOOL_BIN_DIR": str(home / "bin"),
    }


def run(command, variables):
    return subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, timeout=600)


@pytest.mark.parametrize("target", ["member", "test"])
def test_make_names_the_command_that_installs_uv(tmp_path, target):
    result = run(["make", target, f"VENV={tmp_path}/venv", f"HOME={tmp_path}"], environment(tmp_path, []))
    [line] = (result.stdout + result.stderr).splitlines()
    assert "Python is not on the PATH" in line
    assert "uv/install.sh | sh" in line
    assert result.returncode


@needs_uv
def test_make_member_gets_its_python_through_uv(tmp_path):
    result = run(["make", "member", f"VENV={tmp_path}/venv", "ARGS=--version"], environment(tmp_path, ["uv"]))
    assert dualmode.__version__ in result.stdout, result.stderr


@pytest.mark.skipif(not UNSUPPORTED_PYTHON.exists(), reason="needs Python 3.10, which `.ci/run --full` installs")
def test_make_member_installs_uv_with_a_python_that_is_too_old(tmp_path):
    directories = [f"VENV={tmp_path}/venv", f"HOME={tmp_path}", f"OWN_UV={tmp_path}/uv"]
    variables = environment(tmp_path, [])
    (tmp_path / "bin" / "python3").symlink_to(UNSUPPORTED_PYTHON)
    result = run(["make", "member", *directories, "ARGS=--version"], variables)
    assert "Installing uv into" in result.stdout.splitlines()[0]
    assert dualmode.__version__ in result.stdout, result.stderr


@needs_uv
def test_uv_installs_the_command_as_the_manual_says(tmp_path):
    command, variables = "uv tool install --python 3.13 .", environment(tmp_path, ["uv"])
    assert f"    {command}\n" in (ROOT / "docs" / "installation.md").read_text()
    result = run(command.split(), variables)
    assert result.returncode == 0, result.stderr
    assert dualmode.__version__ in run(["dualmode", "version"], variables).stdout
