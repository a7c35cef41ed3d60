"""Build conf/Containerfile with buildah, and unpack the image for the tests (`make image`). This needs root.

build/image receives the image's file system as `root` and its configuration as `config.json`. No container engine is
needed. With `--stand-ins`, no image registry is needed either: Debian 13, which has Python 3.13, replaces the base
images. The build uses this machine's pip and apt settings, which are mounted and do not become part of the image.
"""

from __future__ import annotations

import argparse
import ast
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[1]
CONTAINERFILE = ROOT / "conf" / "Containerfile"
OUTPUT = ROOT / "build" / "image"
DEBIAN_RELEASE = "trixie"
#: The settings that pip needs to reach its index. Others may name files that the build does not have.
PIP_SETTINGS = ("index-url", "trusted-host", "proxy", "cert", "timeout", "default-timeout")


def output_of(*command: str | Path) -> str:
    """Run a command and return its output. Raises `CalledProcessError`."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


class Buildah:
    """buildah with its own storage in `directory`, and without a container runtime."""

    def __init__(self, directory: Path) -> None:
        self._command = ["buildah", "--storage-driver=vfs", f"--root={directory}/root", f"--runroot={directory}/run"]

    def __call__(self, *words: str | Path) -> str:
        """Run a subcommand and return its output."""
        return output_of(*self._command, *words)

    def show(self, subcommand: str, *words: str | Path) -> None:
        """Run a subcommand that starts programs in a container, and show its progress."""
        subprocess.run([*self._command, subcommand, "--isolation=chroot", *words], check=True)


def create_stand_ins(buildah: Buildah, directory: Path) -> None:
    """Create images under the names of the Containerfile's bases. Only the first has a C compiler."""
    full, slim = re.findall(r"^FROM (\S+)", CONTAINERFILE.read_text(encoding="utf-8"), re.MULTILINE)
    container = buildah("from", "scratch")
    root = Path(buildah("mount", container))
    print(f"Installing Debian {DEBIAN_RELEASE} in place of {full} and {slim}", flush=True)
    output_of("debootstrap", "--variant=minbase", DEBIAN_RELEASE, root)
    (root / "usr/local/bin/python").symlink_to("/usr/bin/python3")
    buildah("config", "--env=PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin", container)
    settings = directory / "apt.conf"
    settings.write_text(output_of("apt-config", "dump", "--no-empty", "Acquire") + "\n")
    for image, packages in ((slim, "python3 python3-venv ca-certificates"), (full, "gcc libc6-dev python3-dev")):
        install = f"apt-get update -qq && apt-get install -qq --no-install-recommends {packages} >/dev/null"
        script = f"export DEBIAN_FRONTEND=noninteractive; {install} && apt-get clean"
        buildah.show("run", f"--volume={settings}:/etc/apt/apt.conf:ro", container, "sh", "-c", script)
        buildah("commit", "--quiet", "--disable-compression", container, image)
    buildah("rm", container)


def pip_volumes(directory: Path) -> list[str]:
    """Return the options that mount this machine's pip settings into a build."""
    lines = output_of(sys.executable, "-m", "pip", "config", "list").splitlines()
    found = {name: ast.literal_eval(value) for name, _, value in (line.partition("=") for line in lines)}
    settings = {
        name: found[f"{section}.{name}"]
        for section in ("global", "install", ":env:")  # in order of precedence
        for name in PIP_SETTINGS
        if f"{section}.{name}" in found
    }
    volumes = [f"--volume={directory}/pip.conf:/etc/pip.conf:ro"]
    if "cert" in settings:
        volumes.append(f"--volume={settings['cert']}:/etc/pip-ca.pem:ro")
        settings["cert"] = "/etc/pip-ca.pem"
    (directory / "pip.conf").write_text("[global]\n" + "".join(f"{name} = {text}\n" for name, text in settings.items()))
    return volumes


def unpack(buildah: Buildah, image: str) -> None:
    """Write the image's file system and configuration to `OUTPUT`."""
    OUTPUT.mkdir(parents=True)
    output_of("cp", "--archive", buildah("mount", buildah("from", "--pull-never", image)), OUTPUT / "root")
    configuration = json.loads(buildah("inspect", "--type=image", image))["Docker"]["config"]
    (OUTPUT / "config.json").write_text(json.dumps(configuration, indent=2))


def main() -> None:
    """Build and unpack the image."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stand-ins", action="store_true", help="create the base images with debootstrap")
    arguments = parser.parse_args()
    if os.geteuid() != 0 or not shutil.which("buildah"):
        sys.exit("cannot build the image: run this as root, with buildah installed")
    shutil.rmtree(OUTPUT, ignore_errors=True)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        buildah = Buildah(directory)
        if arguments.stand_ins:
            create_stand_ins(buildah, directory)
        options = [*pip_volumes(directory), *(["--pull-never"] if arguments.stand_ins else [])]
        buildah.show("build", *options, "--format", "docker", "-t", "dualmode", "-f", CONTAINERFILE, ROOT)
        unpack(buildah, "dualmode")


if __name__ == "__main__":
    main()
