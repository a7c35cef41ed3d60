"""How this copy of dualmode was built and installed."""

from __future__ import annotations

import os
import shlex
import sys
from importlib.util import find_spec
from pathlib import Path


def is_compiled() -> bool:
    """Return whether the hot path is compiled."""
    spec = find_spec("dualmode.http.native.server")
    return spec is not None and not str(spec.origin).endswith(".py")


def pure_python_packages() -> list[str]:
    """Return the packages on a member's hot path that run without their C extension."""
    import google_crc32c  # deferred: `--version` needs neither
    from google.protobuf.internal import api_implementation

    implementations = {"protobuf": api_implementation.Type(), "google-crc32c": google_crc32c.implementation}
    return [package for package, implementation in implementations.items() if implementation == "python"]


def own_command(*arguments: str) -> str:
    """Return the shell command that runs this program with `arguments`, even if it is not on the PATH."""
    is_on_path = any(os.path.isfile(os.path.join(directory, "dualmode")) for directory in os.get_exec_path())
    return shlex.join([*(["dualmode"] if is_on_path else [sys.executable, "-m", "dualmode"]), *arguments])


def install_command(package: str) -> str:
    """Return the shell command that adds `package` to this environment, whether pip, pipx or uv has made it."""
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").exists():
        return shlex.join(["pipx", "inject", environment.name, package])
    if find_spec("pip") is None:
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, package])
    return shlex.join([sys.executable, "-m", "pip", "install", package])
