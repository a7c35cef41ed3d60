"""The shell commands of the manual's runbooks, adapted so that tests can run them."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
#: The pages whose `sh` blocks run, in this order. The first one sets up the cluster that the others use.
PAGES = ("operations", "clusters", "backup", "storage", "tls", "troubleshooting")


def blocks() -> dict[str, str]:
    """Return the commands of each section that has any, by heading."""
    text = "\n".join((ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8") for page in PAGES)
    found = {}
    for part in re.split(r"^##? ", text, flags=re.MULTILINE)[1:]:
        commands = re.findall(r"^```sh\n(.*?)^```", part, re.MULTILINE | re.DOTALL)
        if commands:
            found[part.partition("\n")[0]] = "\n".join(commands)
    return found


def own_address() -> str:
    """Return a loopback address unique to this process, so that all its ports are free."""
    pid = os.getpid()
    return f"127.{1 + (pid >> 16)}.{pid >> 8 & 255}.{pid & 255}"


def moved(commands: str, address: str) -> str:
    """Rewrite `commands` for members at `address`. Linux still connects from 127.0.0.1, so certificates name both."""
    commands = commands.replace("127.0.0.1", address)
    return re.sub(r"^dualmode certs create", rf"\g<0> --hosts {address},127.0.0.1", commands, flags=re.MULTILINE)


def operators_environment(folder: Path) -> dict[str, str]:
    """Return an environment with `dualmode` on the path and without the user's etcd or dualmode variables."""
    program = folder / "bin" / "dualmode"
    program.parent.mkdir()
    program.write_text(f"#!{sys.executable}\nfrom dualmode.main import console\nconsole()\n")
    program.chmod(0o755)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "DUALMODE"))}
    path = f"{program.parent}:{os.environ['PATH']}"
    return kept | {"PATH": path, "PYTHONPATH": str(ROOT), "PYTHON": sys.executable}
