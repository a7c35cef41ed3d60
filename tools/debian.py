"""Debian root file systems, for the image's stand-in bases and for the platform tests. This needs root."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

#: Debian 13, which has Python 3.13 as the image does.
RELEASE = "trixie"
BASE = Path(__file__).parents[1] / "build" / "debian"
PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
#: Runs the arguments in the root `$0`. /proc is read-only, so that no package's script changes the kernel's settings.
_CHROOT = 'mount -t proc -o ro none "$0/proc" && exec chroot "$0" "$@"'


def copy_base(root: Path) -> None:
    """Copy a minimal Debian with Python to `root`. It is installed in `BASE` on first use."""
    if not BASE.exists():
        print(f"Installing Debian {RELEASE} in {BASE}", flush=True)
        unfinished = BASE.with_suffix(".unfinished")
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True)
        _run_isolated("debootstrap", "--variant=minbase", RELEASE, unfinished)
        (unfinished / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")  # Packages start no service.
        (unfinished / "usr/sbin/policy-rc.d").chmod(0o755)
        install(unfinished, ["python3", "python3-venv", "ca-certificates"])
        unfinished.rename(BASE)
    subprocess.run(["cp", "--archive", "--no-target-directory", BASE, root], check=True)


def install(root: Path, packages: Sequence[str]) -> None:
    """Install `packages` in `root` with this machine's apt settings, which are removed afterwards."""
    print(f"Installing {', '.join(packages)}", flush=True)
    settings = root / "etc/apt/apt.conf"
    settings.write_bytes(subprocess.check_output(["apt-config", "dump", "--no-empty", "Acquire"]))
    options = ["--no-install-recommends", "-o", "Dpkg::Options::=--force-unsafe-io", "-o", "Dpkg::Use-Pty=0"]
    for words in (["update"], ["install", *options, *packages], ["distclean"]):
        _run_isolated("sh", "-c", _CHROOT, root, "apt-get", "-qq", *words)
    settings.unlink()


def _run_isolated(*command: str | Path) -> None:
    """Run a command whose mounts and processes end with it. Raises `CalledProcessError`."""
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C", "PATH": PATH}
    unshare = ["unshare", "--mount", "--pid", "--kill-child"]
    subprocess.run([*unshare, *command], check=True, stdout=subprocess.DEVNULL, env=environment)
