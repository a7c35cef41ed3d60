"""Virtual environments with extra packages, created once and cached under `build/`.

An environment of the current Python also sees the project's own packages. One of another Python gets dualmode's
dependencies installed. Both have the checkout on their path.
"""

from __future__ import annotations

import fcntl
import hashlib
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.harness.python_clients import CannotInstallError

ROOT: Final = Path(__file__).parents[2]
INSTALL_TIMEOUT_SECONDS: Final = 900


def environment(packages: Sequence[str], python: str = sys.executable) -> str:
    """Return the interpreter of an environment with `packages`. Raises CannotInstallError with pip's message."""
    requirements, paths = list(packages), [str(ROOT)]
    if python == sys.executable:
        paths.append(sysconfig.get_path("purelib"))
    elif packages:
        base = Path(environment((), python)).parents[1]
        paths += map(str, base.glob("lib/python*/site-packages"))
    else:
        requirements += tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
        requirements += ["--constraint", str(ROOT / "requirements" / "locked.txt")]  # saves pip a long search
    name = hashlib.sha256(repr((python, requirements, paths)).encode()).hexdigest()[:16]
    directory = ROOT / "build" / "environments" / name
    directory.mkdir(parents=True, exist_ok=True)
    interpreter = str(directory / "bin" / "python")
    ready = directory / "ready"
    with open(directory / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # other test workers may need the same environment
        if not ready.exists():
            _run(python, "-m", "venv", "--without-pip", str(directory))
            (site,) = directory.glob("lib/python*/site-packages")
            (site / "checkout.pth").write_text("\n".join(paths))
            pip = [
                sys.executable,
                "-m",
                "pip",
                "--python",
                interpreter,
                "install",
                "--quiet",
                "--disable-pip-version-check",
            ]
            if requirements:
                _run(*pip, *requirements)
            ready.touch()
    return interpreter


def _run(*command: str) -> None:
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise CannotInstallError(f"{command[2]} took more than {error.timeout} s") from None
    if result.returncode:
        raise CannotInstallError(result.stderr.strip()[-1000:])
