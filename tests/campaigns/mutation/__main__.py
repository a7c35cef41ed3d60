"""Run mutmut on each area, and print the mutants that no test noticed. A repeated run continues where it stopped."""

import argparse
import configparser
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path

from tests.campaigns.mutation.areas import AREAS, Area

ROOT = Path(__file__).parents[3]
COPIED = ("dualmode", "tests", "benchmarks", "tools")
#: A mutant can allocate in an endless loop.
MEMORY_LIMIT_BYTES = 4 << 30
PYTEST_ARGUMENTS = (
    "--disable-plugin-autoload",
    *(f"-p{name}" for name in ("pytest_timeout", "pytest_trio.plugin", "_hypothesis_pytestplugin", "no:cacheprovider")),
    "--hypothesis-profile=mutation",
    "--assert=plain",
    "--tb=line",
    "-mnot full",
)


def matching(directory: str, patterns: str) -> list[str]:
    """Return the paths that the patterns match in `directory`."""
    paths = (path for pattern in patterns.split() for path in sorted((ROOT / directory).glob(pattern)))
    return [str(path.relative_to(ROOT)) for path in paths]


def prepare(area: Area, directory: Path) -> None:
    """Copy the checkout, so that it can be edited during a run, and configure mutmut."""
    for name in COPIED:
        shutil.rmtree(directory / name, ignore_errors=True)
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy2(ROOT / "pyproject.toml", directory)
    modules = matching("dualmode", area.modules)
    # mutmut never removes a test file from its own copy, and takes a newer copy of a module for its mutated form.
    shutil.rmtree(directory / "mutants/tests", ignore_errors=True)
    for module in modules:
        (directory / module).touch()
    disabled = ["string.lower", "string.upper"] + ([] if area.drops_arguments else ["argument.removal"])
    config = configparser.ConfigParser()
    config["mutmut"] = {
        "source_paths": COPIED[0],
        "also_copy": "\n".join(COPIED[1:]),
        "only_mutate": "\n".join(modules),
        "disable_mutation_types": "\n".join(disabled),
        "pytest_add_cli_args": "\n".join(PYTEST_ARGUMENTS),
        "pytest_add_cli_args_test_selection": "\n".join(matching("tests", area.tests)),
        # A process that has run tests has RocksDB's threads, which a fork would lose.
        "process_isolation": "forkserver",
        "use_git_change_detection": "false",
        "timeout_multiplier": "4",
        "timeout_constant": "2",
    }
    with (directory / "setup.cfg").open("w") as file:
        config.write(file)


def run(directory: Path, jobs: int) -> None:
    """Test the mutants that have no result yet. Raises CalledProcessError if the tests fail without a mutant."""
    temporary = directory / "tmp"
    temporary.mkdir(exist_ok=True)
    command = [sys.executable, "-c", "from mutmut.__main__ import cli; cli()", "run", f"--max-children={jobs}"]
    try:
        subprocess.run(command, cwd=directory, env={**os.environ, "TMPDIR": str(temporary)}, check=True)
    finally:
        shutil.rmtree(temporary, ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.mutation", description=__doc__)
    parser.add_argument("areas", nargs="*", metavar="AREA", help=f"{', '.join(AREAS)} (default: all)")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="the number of mutants to test at a time")
    parser.add_argument("--report", action="store_true", help="only print the results so far")
    options = parser.parse_args()
    if unknown := [name for name in options.areas if name not in AREAS]:
        parser.error(f"there is no area {unknown[0]}; choose from {', '.join(AREAS)}")
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_LIMIT_BYTES, MEMORY_LIMIT_BYTES))
    for name in options.areas or AREAS:
        print(f"== {name}", flush=True)
        directory = ROOT / "build/mutation" / name
        if not options.report:
            prepare(AREAS[name], directory)
            run(directory, options.jobs)
        if directory.exists():
            subprocess.run([sys.executable, Path(__file__).with_name("report.py")], cwd=directory, check=True)
        else:
            print("not run yet")


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(f"mutmut failed with status {error.returncode}; see its output above.")
    except KeyboardInterrupt:
        sys.exit("Interrupted. Repeat the command to continue.")
