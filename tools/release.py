"""Build the packages of a release and try each in an empty environment (`make release`).

`dist/` receives the source distribution, the pure-Python wheel, the client-only wheel, and a compiled wheel for each
architecture and each supported Python that is installed. The compiled wheels run on any Linux with glibc.

Each package is installed into its own environment, where the examples in the README and docs/python.md are run. Wheels
for another architecture are only built. `--plain` skips the compiled wheels, which take minutes each. The command
finishes by listing what is still missing for publication.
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
from collections.abc import Iterable, Iterator
from pathlib import Path

import dualmode
from tests.embed.examples import ROOT, RUNNER, write_examples
from tests.embed.matrix import pythons

DIST = ROOT / "dist"
#: The supported minor versions of Python 3.
SUPPORTED = range(11, 15)
#: The values of `DUALMODE_COMPILED` for portable wheels; see hatch_build.py.
MACHINES = ("x86_64", "aarch64")
BUILD = (
    *("hatchling>=1.27", "mypy[mypyc]>=1.14", "setuptools>=70", "types-protobuf>=5.29", "types-PyYAML>=6.0"),
    "types-psutil>=6.0",
    "ziglang>=0.13",
)
CLIENT = ROOT / "packages" / "client"


def interpreters() -> dict[int, str]:
    """Return the installed interpreters by minor version."""
    return {int(name.partition(".")[2]): path for name, path in pythons() if name[-1].isdigit()}


def environment(python: str, directory: Path) -> str:
    """Create an empty virtual environment and return its interpreter."""
    if python == sys.executable:
        venv.create(directory, with_pip=True)
    else:
        run(python, "-m", "venv", str(directory))
    return str(directory / "bin" / "python")


def run(*command: str, **variables: str) -> None:
    """Run a command outside the checkout, so that nothing is imported from it."""
    clean = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    subprocess.run(command, check=True, cwd=tempfile.gettempdir(), env={**clean, **variables})


def build(python: str, target: str, directory: Path, project: Path = ROOT, **variables: str) -> Path:
    """Build one package from a copy of the checkout and return its file."""
    source = directory / "source"
    ignored = shutil.ignore_patterns(".git", ".venv", "dist", "build", "__pycache__", ".*_cache", "*.etcd")
    shutil.copytree(ROOT, source, ignore=ignored)
    before = set(DIST.iterdir())
    clean = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    command = [python, "-m", "hatchling", "build", "--target", target, "--directory", str(DIST)]
    subprocess.run(command, check=True, cwd=source / project.relative_to(ROOT), env={**clean, **variables})
    (made,) = set(DIST.iterdir()) - before
    return made


def packages(found: dict[int, str], compiles: bool) -> Iterator[tuple[Path, list[str]]]:
    """Build each package and yield its file with the interpreters that can run it."""
    for target in ("sdist", "wheel"):
        with tempfile.TemporaryDirectory() as directory:
            yield build(sys.executable, target, Path(directory)), list(found.values())
    with tempfile.TemporaryDirectory() as directory:
        yield build(sys.executable, "wheel", Path(directory), CLIENT), list(found.values())
    for python in found.values() if compiles else ():
        with tempfile.TemporaryDirectory() as directory:
            builder = environment(python, Path(directory, "builder"))
            run(builder, "-m", "pip", "install", "--quiet", *BUILD, str(ROOT))
            for machine in MACHINES:
                made = build(builder, "wheel", Path(directory, machine), DUALMODE_COMPILED=machine)
                yield made, [python] if machine == platform.machine() else []


def try_out(package: Path, python: str, directory: Path) -> None:
    """Install a package into an empty environment and use it. Raises `CalledProcessError` on failure."""
    empty = environment(python, directory / "environment")
    pip = (empty, "-m", "pip", "install", "--quiet", "--disable-pip-version-check")
    programs, tests = write_examples(directory)
    run(*pip, str(package))
    if package.name.startswith("dualmode_client"):
        run(empty, "-c", "import dualmode; dualmode.Client('127.0.0.1:1').close(); dualmode.AsyncClient()")
        return
    run(str(Path(empty).with_name("dualmode")), "version")
    run(empty, "-c", RUNNER, str(directory), *map(str, programs))
    run(*pip, "pytest")
    run(empty, "-m", "pytest", "-q", "-p", "no:cacheprovider", *map(str, tests))


def missing(version: str, minors: Iterable[int]) -> list[str]:
    """Return what is still missing before this version can be published."""
    found = [f"Python 3.{minor} is not installed here" for minor in SUPPORTED if minor not in minors]
    if not re.search(rf"^## {re.escape(version)}\b", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE):
        found.append(f"CHANGELOG.md has no section {version}")
    if _git("status", "--porcelain"):
        found.append("there are changes that are not committed")
    if not os.environ.get("DUALMODE_REPOSITORY"):
        found.append(
            "DUALMODE_REPOSITORY says where the repository is: the links of the README lead nowhere without it"
        )
    if f"v{version}" not in _git("tag", "--points-at", "HEAD").split():
        found.append(f"the commit has no tag v{version}")
    return found


def _git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False).stdout


def main() -> int:
    """Build and try all packages, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--plain", action="store_true", help="without the compiled wheels")
    arguments = parser.parse_args()
    shutil.rmtree(DIST, ignore_errors=True)
    DIST.mkdir()
    found = interpreters()
    for package, suitable in packages(found, not arguments.plain):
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
