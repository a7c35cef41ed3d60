"""Build conf/Containerfile with buildah, and export the images for the tests (`make image`). This needs root.

build/image receives the two targets as `dualmode.tar` and `nonroot.tar`, and their Python packages as `packages`.
No container engine is needed. With `--stand-ins`, no image registry is needed either: Debian 13, which has Python 3.13,
replaces the base images.

The build uses this machine's pip and apt settings, which are mounted and do not become part of the image.
"""

from __future__ import annotations

import argparse
import ast
import os
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tools import debian

ROOT = Path(__file__).parents[1]
CONTAINERFILE = ROOT / "conf" / "Containerfile"
OUTPUT = ROOT / "build" / "image"
ARCHIVE = OUTPUT / "dualmode.tar"
NONROOT_ARCHIVE = OUTPUT / "nonroot.tar"
#: The settings that pip needs to reach its index. Others may name files that the build does not have.
PIP_SETTINGS = ("index-url", "trusted-host", "proxy", "cert", "timeout", "default-timeout")


def output_of(*command: str | Path) -> str:
    """Run a command and return its output. Raises `CalledProcessError`."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def can_mount_overlay(directory: Path) -> bool:
    """Return whether an overlay file system can write to `directory`. It cannot if that is on an overlay itself."""
    with tempfile.TemporaryDirectory(dir=directory) as name:
        script = "mkdir low up work all && mount -t overlay none -o lowerdir=low,upperdir=up,workdir=work all"
        return subprocess.run(["unshare", "--mount", "sh", "-c", script], cwd=name, capture_output=True).returncode == 0


class Buildah:
    """buildah with its own storage in `directory`, and without a container runtime."""

    def __init__(self, directory: Path) -> None:
        # vfs works everywhere, but copies the whole image for each instruction.
        overlay = ["--storage-driver=overlay", "--storage-opt=overlay.skip_mount_home=true"]
        driver = overlay if can_mount_overlay(directory) else ["--storage-driver=vfs"]
        self._command = ["buildah", *driver, f"--root={directory}/root", f"--runroot={directory}/run"]

    def __call__(self, *words: str | Path) -> str:
        """Run a subcommand and return its output."""
        return output_of(*self._command, *words)

    def show(self, subcommand: str, *words: str | Path) -> None:
        """Run a subcommand that starts programs in a container, and show its progress."""
        subprocess.run([*self._command, subcommand, "--isolation=chroot", *words], check=True)


def create_stand_ins(buildah: Buildah, needs_compiler: bool) -> None:
    """Create images under the names of the Containerfile's bases. Only the first has a C compiler."""
    full, slim = re.findall(r"^FROM (\S+/\S+)", CONTAINERFILE.read_text(encoding="utf-8"), re.MULTILINE)
    container = buildah("from", "scratch")
    root = Path(buildah("mount", container))
    debian.copy_base(root)
    (root / "usr/local/bin/python").symlink_to("/usr/bin/python3")
    for bytecode in list(root.glob("usr/lib/python3*/**/__pycache__")):  # The real images have none.
        shutil.rmtree(bytecode)
    buildah("config", f"--env=PATH={debian.PATH}", "--cmd=python3", container)
    buildah("commit", "--quiet", "--disable-compression", container, slim)
    if needs_compiler:
        debian.install(root, ["gcc", "libc6-dev", "python3-dev"])
    buildah("commit", "--quiet", "--disable-compression", "--rm", container, full)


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


def export(buildah: Buildah) -> None:
    """Write the images and their Python packages to `OUTPUT`."""
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir(parents=True)
    for image, archive in (("dualmode:latest", ARCHIVE), ("dualmode:nonroot", NONROOT_ARCHIVE)):
        buildah("push", "--quiet", image, f"docker-archive:{archive}:localhost/{image}")
    root = Path(buildah("mount", buildah("from", "--pull-never", "dualmode")))
    [packages] = root.glob("opt/dualmode/lib/python*/site-packages")
    shutil.copytree(packages, OUTPUT / "packages")


def main() -> None:
    """Build and export the images."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stand-ins", action="store_true", help="create the base images with debootstrap")
    parser.add_argument("--plain", action="store_true", help="do not compile the hot path")
    parser.add_argument("--unoptimised", action="store_true", help="compile quickly, for tests")
    arguments = parser.parse_args()
    if os.geteuid() != 0 or not shutil.which("buildah"):
        sys.exit("cannot build the image: run this as root, with buildah installed")
    with tempfile.TemporaryDirectory() as name, ExitStack() as cleanup:
        directory = Path(name)
        buildah = Buildah(directory)
        cleanup.callback(buildah, "rm", "--all")  # This unmounts the containers.
        if arguments.stand_ins:
            create_stand_ins(buildah, needs_compiler=not arguments.plain)
        options = [*pip_volumes(directory), *(["--pull-never"] if arguments.stand_ins else [])]
        options += ["--build-arg=CFLAGS=-O0", "--build-arg=COMPILED=1"] if arguments.unoptimised else []
        options += ["--build-arg=COMPILED=0"] if arguments.plain else []
        # With --layers, the second target reuses what the first has compiled and installed.
        options += ["--layers", "--format=docker", f"--file={CONTAINERFILE}"]
        buildah.show("build", *options, "--tag=dualmode", ROOT)
        buildah.show("build", *options, "--target=nonroot", "--tag=dualmode:nonroot", ROOT)
        export(buildah)


if __name__ == "__main__":
    main()
