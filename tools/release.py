"""Build the packages of a release and try each in an empty environment (`make release`).

`dist/` receives the source distribution, the pure-Python wheel, the client-only wheel, and a compiled wheel for each
architecture and each supported Python that is installed. The compiled wheels run on any Linux with glibc.

Each package is installed into its own environment, where the examples in the README and the Python guide are run.
Wheels for another architecture are only built. `--plain` skips the compiled wheels, which take minutes each. The
command finishes by listing what is still missing for publication.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import dualmode
from tests.embed.examples import ROOT, RUNNER, write_examples
from tests.embed.matrix import pythons

DIST = ROOT / "dist"
#: The supported minor versions of Python 3.
SUPPORTED = range(11, 16)
#: The values of `DUALMODE_COMPILED` for portable wheels; see hatch_build.py.
MACHINES = ("x86_64", "aarch64")
CLIENT = ROOT / "packages" / "client"


def interpreters() -> dict[int, str]:
    """Return the supported interpreters that are installed, by minor version."""
    installed = dict(pythons())
    return {minor: installed[f"3.{minor}"] for minor in SUPPORTED if f"3.{minor}" in installed}


def environment(python: str, directory: Path) -> str:
    """Create an empty virtual environment and return its interpreter."""
    if python == sys.executable:
        venv.create(directory, with_pip=True)
    else:
        run(python, "-m", "venv", str(directory))
    return str(directory / "bin" / "python")


def run(*command: str, directory: Path | None = None, **variables: str) -> None:
    """Run a command, by default outside the checkout, so that nothing is imported from it."""
    clean = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    subprocess.run(command, check=True, cwd=directory or tempfile.gettempdir(), env={**clean, **variables})


def build(*command: str, directory: Path | None = None, **variables: str) -> Path:
    """Run a command that adds one package to `DIST`, and return that file."""
    before = set(DIST.iterdir())
    run(*command, directory=directory, **variables)
    (made,) = set(DIST.iterdir()) - before
    return made


def build_wheel(python: str, source: Path, compiled: str = "0") -> Path:
    """Build a wheel for `python` in an isolated environment, as `pip install` does."""
    with tempfile.TemporaryDirectory() as directory:
        builder = environment(python, Path(directory))
        options = ("--quiet", "--disable-pip-version-check", "--no-deps", f"--wheel-dir={DIST}")
        return build(builder, "-m", "pip", "wheel", *options, str(source), DUALMODE_COMPILED=compiled)


def packages(found: dict[int, str], machines: Sequence[str]) -> Iterator[tuple[Path, list[str]]]:
    """Build each package and yield its file with the interpreters that can run it.

    The wheels are built from the source distribution, which shows that it is complete.
    """
    everywhere = list(found.values())
    source = build(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", str(DIST), directory=ROOT)
    yield source, everywhere
    yield build_wheel(sys.executable, source), everywhere
    yield build_wheel(sys.executable, CLIENT), everywhere
    for python in everywhere:
        for machine in machines:
            yield build_wheel(python, source, machine), [python] if machine == platform.machine() else []


def try_out(package: Path, python: str, directory: Path) -> None:
    """Install a package into an empty environment and use it. Raises `CalledProcessError` on failure."""
    empty = environment(python, directory / "environment")
    pip = (empty, "-m", "pip", "install", "--quiet", "--disable-pip-version-check")
    programs, tests = write_examples(directory)
    run(*pip, str(package))
    if package.name.startswith("dualmode_client"):
        run(empty, "-c", "import dualmode; dualmode.Client('127.0.0.1:1').close(); dualmode.AsyncClient()")
        return
    build_kind = "compiled" if "manylinux" in package.name else "plain"
    run("sh", "-c", '"$0" --version | grep "$1"', str(Path(empty).with_name("dualmode")), build_kind)
    run(empty, "-c", RUNNER, str(directory), *map(str, programs), directory=directory)
    run(*pip, "pytest")
    run(empty, "-m", "pytest", "-q", "-p", "no:cacheprovider", *map(str, tests))


def missing(version: str, minors: Iterable[int]) -> list[str]:
    """Return what is still missing before this version can be published."""
    found = [f"Python 3.{minor} was not used" for minor in SUPPORTED if minor not in minors]
    if not re.search(rf"^## {re.escape(version)}\b", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE):
        found.append(f"CHANGELOG.md has no section {version}")
    if _git("status", "--porcelain"):
        found.append("there are changes that are not committed")
    if not os.environ.get("DUALMODE_REPOSITORY"):
        found.append("DUALMODE_REPOSITORY is not set, so the README's links are broken on a package index")
    if f"v{version}" not in _git("tag", "--points-at", "HEAD").split():
        found.append(f"the commit has no tag v{version}")
    return found


def _git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False).stdout


def main() -> int:
    """Build and try all packages, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--plain", action="store_true", help="without the compiled wheels")
    parser.add_argument("--machine", choices=MACHINES, help="compile only for this architecture")
    parser.add_argument("--this-python", action="store_true", help="ignore the other installed interpreters")
    arguments = parser.parse_args()
    shutil.rmtree(DIST, ignore_errors=True)
    DIST.mkdir()
    found = {sys.version_info.minor: sys.executable} if arguments.this_python else interpreters()
    machines = () if arguments.plain else [arguments.machine] if arguments.machine else MACHINES
    for package, suitable in packages(found, machines):
        if not suitable:
            print(f"{package.name}: built; nothing here can run it", flush=True)
        for python in suitable:
            with tempfile.TemporaryDirectory() as directory:
                try_out(package, python, Path(directory))
            print(f"{package.name}: installed and used by {python}", flush=True)
    for lack in missing(dualmode.__version__, found):
        print(f"missing for a release of {dualmode.__version__}: {lack}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
