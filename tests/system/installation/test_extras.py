"""The command that the error for a missing extra prints installs it, whichever tool has installed dualmode."""

import shutil
import subprocess
import sys

import pytest

from tests.system.installation.make_targets import ROOT, TIMEOUT_SECONDS
from tests.system.installation.users import new_users_environment

#: Each command installs the checkout, and leaves `dualmode` in ./bin.
INSTALLERS = {
    "pip": f"{sys.executable} -m venv . && bin/pip install {ROOT}",
    "pipx": f"PIPX_BIN_DIR=$PWD/bin pipx install --python {sys.executable} {ROOT}",
    "uv": f"UV_TOOL_BIN_DIR=$PWD/bin uv tool install --python {sys.executable} {ROOT}",
}


@pytest.mark.full
@pytest.mark.plain
@pytest.mark.parametrize("tool", INSTALLERS)
def test_the_printed_command_installs_the_missing_package(tool, tmp_path):
    if tool != "pip" and not shutil.which(tool):
        pytest.skip(f"needs {tool}, which `.ci/run --full` installs")
    homes = {name: str(tmp_path / name) for name in ("PIPX_HOME", "PIPX_MAN_DIR", "UV_TOOL_DIR")}
    options = {"env": new_users_environment() | homes, "cwd": tmp_path, "timeout": TIMEOUT_SECONDS, "shell": True}

    def error_of_backup():
        command = f"bin/dualmode backup take backups --encrypt-for age1invalid --endpoints unix://{tmp_path}/none"
        return subprocess.run(command, capture_output=True, text=True, **options).stderr

    subprocess.run(INSTALLERS[tool], check=True, **options)
    _, advice = error_of_backup().split("need the package pyrage: ")
    assert f"{tool} " in advice
    subprocess.run(advice, check=True, **options)
    assert "age1invalid" in error_of_backup()  # Only pyrage can tell that the key is invalid.
