"""Install systemd, Podman and containerd in build/platforms, for `make test-platforms`. This needs root.

`root` receives Debian with those packages. `wheels` receives what `pip install` needs, as the tests have no network.
With `--docker`, only Docker is added to an existing `root`, for `make test-platforms-long`.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from hatch_build import TOOLS
from tools import debian

ROOT = Path(__file__).parents[1]
OUTPUT = ROOT / "build" / "platforms"
PACKAGES = (
    *("curl", "iproute2", "procps", "etcd-client", "age", "openssh-server", "rsync", "ansible-core"),
    *("gcc", "python3-dev"),
    *("systemd", "systemd-sysv", "systemd-container", "dbus"),
    *("podman", "podman-compose", "runc", "netavark", "aardvark-dns", "nftables", "catatonit"),
    *("containerd", "containernetworking-plugins", "iptables", "conntrack"),
    *("etcd-server", "patroni", "python3-etcd", "postgresql"),
)
#: Debian enables these, but only the tests of a migration want them to run.
_DISABLED_UNITS = ("etcd", "patroni", "postgresql")
DOCKER_PACKAGES = ("docker.io", "docker-cli", "docker-compose")


def download_wheels(directory: Path) -> None:
    """Download the wheels that compiling and running dualmode needs on Debian's Python."""
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    extras = metadata["project"]["optional-dependencies"]
    wanted = [*metadata["build-system"]["requires"], *TOOLS, *metadata["project"]["dependencies"]]
    command = [sys.executable, "-m", "pip", "download", "-qq", "--python-version=3.13", "--only-binary=:all:"]
    command += [f"--dest={directory}", f"--constraint={ROOT}/requirements/locked.txt"]
    wanted.append("rocksdict")  # pip evaluates its marker for this Python, not for Debian's.
    subprocess.run([*command, *wanted, *extras["backup"], *extras["object-storage"]], check=True)


def main() -> None:
    """Create the root file system and download the wheels."""
    if os.geteuid() != 0 or not shutil.which("debootstrap"):
        sys.exit("cannot install the platforms: run this as root, with debootstrap installed")
    if sys.argv[1:] == ["--docker"]:
        debian.install(OUTPUT / "root", DOCKER_PACKAGES)
        return
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir(parents=True)
    debian.copy_base(OUTPUT / "root")
    debian.install(OUTPUT / "root", PACKAGES)
    for unit in _DISABLED_UNITS:
        (OUTPUT / f"root/etc/systemd/system/multi-user.target.wants/{unit}.service").unlink(missing_ok=True)
    download_wheels(OUTPUT / "wheels")


if __name__ == "__main__":
    main()
