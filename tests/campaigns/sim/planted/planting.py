"""A bug as a text replacement, and the search for it in a temporary copy of the source."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib.util import cache_from_source
from pathlib import Path
from typing import Any, Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[4]
_FAILURE: Final = re.compile(r"^seed (\d+) failed.*?^violation: (.*?)\nreplay with", re.MULTILINE | re.DOTALL)
_RUN_PROGRAM: Final = """
from tests.campaigns.sim.__main__ import describe_failure
from tests.campaigns.sim.program import run_seed

if (outcome := run_seed({seed}, **{changes})).violation:
    print(describe_failure(outcome, "program"))
"""


@dataclass(frozen=True, slots=True)
class Bug:
    """A bug: in the file `path` of the package, the text `fixed` becomes `broken`."""

    name: str
    path: str
    fixed: str
    broken: str
    #: For a bug that only the whole program shows: a seed, and the changes to its plan that lead to the bug.
    program_run: tuple[int, dict[str, Any]] | None = None

    def planted_in(self, package: Path) -> str:
        """Return the text of the file with the bug. Raises ValueError unless the fixed text occurs exactly once."""
        source = (package / self.path).read_text()
        if (count := source.count(self.fixed)) != 1:
            raise ValueError(f"cannot plant {self.name}: {self.path} has {self.fixed!r} {count} times; update bugs.py")
        return source.replace(self.fixed, self.broken)


class Finding(NamedTuple):
    """The first seed that failed, and its report."""

    seed: int
    violation: str


class SourceCopy:
    """A copy of the package in `directory`, in which bugs are planted."""

    def __init__(self, directory: Path) -> None:
        self._package = directory / "dualmode"
        shutil.copytree(ROOT / "dualmode", self._package, ignore=shutil.ignore_patterns("*.so"))

    @contextmanager
    def planted(self, bug: Bug) -> Iterator[None]:
        """Plant `bug` for the duration of the block."""
        path = self._package / bug.path
        fixed = path.read_text()
        _write_module(path, bug.planted_in(self._package))
        try:
            yield
        finally:
            _write_module(path, fixed)

    def finds(self, bug: Bug, seeds: range) -> bool:
        """Return whether one of `seeds` fails with the bug and passes without it, and print the result."""
        with self.planted(bug):
            finding = self.simulate(bug, seeds)
        if finding is None:
            print(f"{bug.name}: NOT FOUND" + ("" if bug.program_run else f" in {len(seeds)} seeds"))
            return False
        if self.simulate(bug, range(finding.seed, finding.seed + 1)) is not None:
            print(f"{bug.name}: seed {finding.seed} FAILS WITHOUT THE BUG too")
            return False
        print(f"{bug.name}: found by seed {finding.seed}: {finding.violation.strip().splitlines()[-1][:100]}")
        return True

    def simulate(self, bug: Bug, seeds: range) -> Finding | None:
        """Run the bug's own run on this copy, or else fast-mode seeds until one fails.

        Raises RuntimeError if the simulation itself fails.
        """
        environment = os.environ | {"PYTHONPATH": f"{self._package.parent}{os.pathsep}{ROOT}"}
        options = f"--mode fast --first {seeds.start} --seeds {len(seeds)} --jobs 1 --until-failure"
        command = [sys.executable, "-P", "-m", "tests.campaigns.sim", *options.split()]
        if bug.program_run:
            command[2:] = "-c", _RUN_PROGRAM.format(seed=bug.program_run[0], changes=bug.program_run[1])
        result = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
        if failure := _FAILURE.search(result.stdout):
            return Finding(int(failure[1]), failure[2])
        if result.returncode:
            raise RuntimeError(f"the simulation exited with status {result.returncode}:\n{result.stderr}")
        return None


def _write_module(path: Path, source: str) -> None:
    """Replace a module, and remove its bytecode, which only a change of size or of the second would invalidate."""
    path.write_text(source)
    Path(cache_from_source(path)).unlink(missing_ok=True)
