"""Run the public tests and examples of each released commit against this checkout.

    python -m tools.released_tests [--commit COMMIT] [PYTEST ARGUMENTS]

The tests come from the git history and run in `build/released/COMMIT`, next to a copy of the current package. A test
that several releases or the current suite have unchanged runs once. The examples of a release run only if one of them
is in no later manual, and its projects only if they or their tests have changed since.
"""

from __future__ import annotations

import argparse
import ast
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Final

from tests.embed.examples import EXAMPLE, PAGES
from tests.releases import V0_1_0_A, V0_1_0_B, V0_1_0_C, V0_1_0_D, V0_2_0, V0_3_0, V0_4_0, since

ROOT: Final = Path(__file__).parents[1]
_BUILD: Final = ROOT / "build" / "released"


@dataclass(frozen=True)
class Release:
    """The tests of one commit that use commands, routes or the public Python API."""

    #: Patterns of test files, relative to `tests/` and separated by white space.
    files: str
    #: A test function, as `FILE::NAME`, or a file -> why it is not run.
    excluded: dict[str, str] = field(default_factory=dict)
    #: Text in the tests -> its replacement, for private names that moved and for messages that were reworded.
    replaced: dict[str, str] = field(default_factory=dict)


_PRIVATE: Final = "uses private names"
_REUSED: Final = "conflicts with V0_1_0_D, where a task that outlives one holder can serve the next; logs a warning"
_HOLDERS: Final = "client/recipes/test_holders.py"
_PRIVATE_MEMBER_TESTS: Final = {
    "embed/test_member.py::test_a_forked_child_leaves_the_member_alone": _PRIVATE,
    "embed/test_member.py::test_clients_neither_hold_up_a_stop_nor_are_lost_by_it": _PRIVATE,
}

_SINCE_0_4_0: Final = Release(
    """client/public/test_*.py client/recipes/test_*.py client/core/test_cluster_guard.py
    client/core/test_watching.py client/test_transactions.py client/test_values.py embed/test_cluster.py
    embed/test_examples.py embed/test_member.py embed/test_projects.py embed/test_tls.py testing/test_*.py""",
    excluded={
        "client/public/test_compatibility.py::test_the_api_reference_is_generated": "compares the old manual",
        "client/public/test_compatibility.py::test_the_manual_names_every_public_name": "compares the old manual",
        "embed/test_examples.py::test_the_wheel_prints_every_file": "compares the old manual",
    },
    replaced={r"`async with` or `await lease\.grant\(\)`": "AsyncLease"},
)

RELEASES: Final = {
    # It had no Python API.
    V0_1_0_A: Release(
        "interop/test_curl.py interop/test_grpcio.py main/test_program.py",
        replaced={"(settings, *, ready)": "(settings, *, ready, show_status)"},
    ),
    V0_1_0_B: Release("client/test_faces.py embed/test_examples.py embed/test_member.py", _PRIVATE_MEMBER_TESTS),
    V0_1_0_C: Release(
        """client/test_faces.py client/test_giving_up.py client/test_interruptions.py client/test_leases.py
        client/test_limits.py client/test_locks_and_elections.py client/test_observing.py client/test_values.py
        client/test_watching.py client/test_what_programs_reach_for.py embed/test_cluster.py embed/test_examples.py
        embed/test_member.py embed/test_plugin.py embed/test_projects.py embed/test_tls.py""",
        excluded={
            **_PRIVATE_MEMBER_TESTS,
            "client/test_giving_up.py::test_a_lock_leaves_no_thread_and_no_memory": _PRIVATE,
            "client/test_giving_up.py::test_a_watch_that_is_left_with_break_ends": _PRIVATE,
            "client/test_leases.py::test_a_late_answer_does_not_revive_what_was_given_back": _PRIVATE,
            "client/test_observing.py::test_what_a_signal_handler_raises_takes_no_leader_with_it": _PRIVATE,
            "client/test_values.py::test_a_call_may_take_for_ever": _PRIVATE,
            "client/test_watching.py::test_what_a_signal_handler_raises_takes_no_events_with_it": _PRIVATE,
            "embed/test_member.py::test_an_interrupted_start_is_no_answer_to_the_next": _PRIVATE,
        },
        replaced={
            "dualmode.client.blocking import": "dualmode.client.drivers.blocking import",
            "dualmode.client.event_loop import": "dualmode.client.core.link import",
            "dualmode.client.asynchronous.client._runs_on_trio": "trio.lowlevel.in_trio_run",
            "timeout is a number of seconds above 0": "timeout must be a positive number",
            "make one here": "create a new one here",
            "make a new one": "create a new one",
            "a watch was lost": "a watch was interrupted",
            "not ours>": "not held>",
            "ended while waiting in line": "expired or the key was deleted while waiting in the queue",
            "give others its endpoints": "pass its endpoints",
            "give others its url": "pass its url",
            "no majority: m. is (frozen, m. is cut off|cut off,": "no quorum: m. is (frozen, m. is isolated|isolated,",
            "did not serve within": "was not ready within",
            "does not run": "is not running",
            "it is cut off": "it is isolated",
            "is none of <dualmode": "is not a member of <dualmode",
        },
    ),
    V0_1_0_D: Release(
        """client/public/test_*.py client/recipes/test_*.py client/core/test_watching.py client/test_values.py
        embed/test_cluster.py embed/test_examples.py embed/test_member.py embed/test_projects.py embed/test_tls.py
        testing/test_plugin.py""",
        excluded={
            "client/core/test_watching.py::test_a_watch_does_not_resume_on_another_cluster": (
                "corrected: the client no longer moves to a stray endpoint of another cluster"
            ),
            "client/public/test_compatibility.py::test_the_api_reference_is_generated": "compares the old manual",
            "client/public/test_compatibility.py::test_the_manual_names_every_public_name": "compares the old manual",
            "client/recipes/test_contention.py": "a long campaign, which the simulation and a shorter test replace",
        },
        replaced={"dualmode.client.public.environment import": "dualmode.client.core.endpoints import"},
    ),
    # Its examples directory is that of V0_1_0_D, whose `test_projects.py` runs it.
    V0_2_0: Release(
        """client/public/test_*.py client/recipes/test_*.py client/core/test_cluster_guard.py
        client/core/test_watching.py client/test_values.py embed/test_cluster.py embed/test_examples.py
        embed/test_member.py embed/test_tls.py testing/test_plugin.py""",
        excluded={
            "client/public/test_compatibility.py::test_the_api_reference_is_generated": "compares the old manual",
            "client/public/test_compatibility.py::test_the_manual_names_every_public_name": "compares the old manual",
            "client/recipes/test_contention.py": "a long campaign, which the simulation and a shorter test replace",
            f"{_HOLDERS}::test_a_pool_job_cannot_use_or_release_the_lock_of_a_successor": (
                "conflicts with V0_1_0_D, where a periodic pool job can lead again after a loss"
            ),
            f"{_HOLDERS}::test_a_task_started_by_a_former_holder_cannot_use_or_release_the_next_holders_lock": _REUSED,
            f"{_HOLDERS}::test_a_task_started_by_a_former_holder_cannot_use_the_lock_of_a_sibling_task": _REUSED,
        },
        # The model's pooled workers expect what the excluded test of pool jobs does, so only its other styles run.
        replaced={
            '(("block", "call"), ("pooled",), ("block", "call", "pooled"))[seed % 3]': '("block", "call")',
            'LOCK_SEEDS", "3"': 'LOCK_SEEDS", "1"',
        },
    ),
    V0_3_0: Release(
        """client/public/test_*.py client/recipes/test_*.py client/core/test_cluster_guard.py
        client/core/test_watching.py client/test_transactions.py client/test_values.py embed/test_cluster.py
        embed/test_examples.py embed/test_member.py embed/test_projects.py embed/test_tls.py testing/test_plugin.py""",
        excluded={
            "client/public/test_compatibility.py::test_the_api_reference_is_generated": "compares the old manual",
            "client/public/test_compatibility.py::test_the_manual_names_every_public_name": "compares the old manual",
        },
    ),
    **dict.fromkeys(since(V0_4_0), _SINCE_0_4_0),
}

#: The former name of a private module that the releases' tests import -> its present name.
_MOVED_MODULES: Final = {
    "dualmode.client.calls": "dualmode.client.upstream.calls",
    "dualmode.client.connecting": "dualmode.client.upstream.connecting",
    "dualmode.client.connection": "dualmode.client.upstream.connection",
    "dualmode.member.replica.epoch_record": "dualmode.member.directory.epoch_record",
}

#: A call of a private class in the releases' tests -> its present form. An endpoint counts only after 12 dials.
_CHANGED_CALLS: Final = {"or guard.admit(url, reported):": "or all(guard.admit(url, reported) for _ in range(12)):"}

#: A helper that the releases define beside their tests -> its name in the module to which it has moved unchanged.
_MOVED_HELPERS: Final = {"_run_pytest": "run_pytest"}

#: The files that come from the release, and those that come from this checkout.
_RELEASED_PATHS: Final = ("tests", "tools", "docs", "examples", "conf", "README.md")
_CURRENT_PATHS: Final = ("dualmode", "requirements", "pyproject.toml", "hatch_build.py", "hatch_readme.py", "LICENSE")
_EXAMPLE_TESTS: Final = "embed/test_examples.py"
_PROJECT_TESTS: Final = "embed/test_projects.py"
_TIER_MARKER: Final = re.compile(r"^@pytest\.mark\.(slow|full)\n", re.MULTILINE)
_PRIVATE_IMPORT: Final = re.compile(r"^from dualmode\.[\w.]+ import [^(\n]+$", re.MULTILINE)


def tolerate_private_imports(source: str) -> str:
    """Return a module in which a missing private name fails only the tests that use it, not the import."""
    return _PRIVATE_IMPORT.sub(r"try: \g<0>\nexcept ImportError: pass", source)


def missing_commits(commits: Sequence[str], root: Path = ROOT) -> list[str]:
    """Return the commits that the git history of `root` lacks."""
    if shutil.which("git") is None:
        return list(commits)
    return [
        commit
        for commit in commits
        if subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=root, capture_output=True).returncode
    ]


def git_archive(*arguments: str) -> bytes:
    """Return the output of `git archive`. Raises CalledProcessError if the history lacks the commit."""
    # Git reads paths from the working directory, and the tests of a build run from a copy below the checkout.
    checkout = subprocess.check_output(["git", "rev-parse", "--show-toplevel"], cwd=ROOT, text=True).rstrip("\n")
    return subprocess.check_output(["git", "archive", *arguments], cwd=checkout)


def _extract(commit: str, directory: Path) -> None:
    """Fill `directory` with the release's tests and the current package. Its `build/` is kept as a cache."""
    directory.mkdir(parents=True, exist_ok=True)
    for name in (*_RELEASED_PATHS, *_CURRENT_PATHS):
        shutil.rmtree(directory / name, ignore_errors=True)
    paths = subprocess.check_output(["git", "ls-tree", "--name-only", commit, *_RELEASED_PATHS], cwd=ROOT, text=True)
    subprocess.run(["tar", "-x"], input=git_archive(commit, *paths.split()), cwd=directory, check=True)
    for name in _CURRENT_PATHS:
        (shutil.copytree if (ROOT / name).is_dir() else shutil.copy)(ROOT / name, directory / name)


@cache
def fingerprints(source: str) -> dict[str, str]:
    """Return the code of each test function in `source`, with the module's definitions that it uses.

    Comments, layout, the test's tier and the modules from which private names and helpers come make no difference.
    """
    for old, new in _MOVED_HELPERS.items():
        source = source.replace(old, new)
    definitions: dict[str, ast.stmt] = {}
    for node in ast.parse(_TIER_MARKER.sub("", source)).body:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                definitions[name] = node
            case ast.Assign() | ast.AnnAssign():
                for target in ast.walk(node):
                    if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store):
                        definitions[target.id] = node
            case ast.ImportFrom("dualmode" | "dualmode.testing" as module, aliases):
                definitions |= {one.asname or one.name: ast.ImportFrom(module, [one], 0) for one in aliases}
    code = {name: ast.unparse(node) for name, node in definitions.items() if name not in _MOVED_HELPERS.values()}

    def with_definitions(name: str) -> str:
        used = [name]
        for one in used:
            used += sorted(code.keys() & set(re.findall(r"\w+", code[one])) - set(used))
        return "\n".join(code[one] for one in used)

    return {name: with_definitions(name) for name in code if name.startswith(("test_", "Test"))}


def examples(root: Path) -> set[str]:
    """Return the code of the Python examples in the manual at `root`, without comments and layout."""
    pages = [(root / page).read_text(encoding="utf-8") for page in PAGES if (root / page).exists()]
    return {ast.unparse(ast.parse(code)) for page in pages for code in EXAMPLE.findall(page)}


def _fingerprints_in(root: Path, name: str) -> dict[str, str]:
    """Return the fingerprints of a test file below `root`. Those of the projects' tests include the projects."""
    found = fingerprints((root / "tests" / name).read_text(encoding="utf-8"))
    if name != _PROJECT_TESTS:
        return found
    files = sorted(file for file in (root / "examples").rglob("*") if file.is_file() and file.suffix != ".pyc")
    projects = repr([(str(file.relative_to(root)), file.read_bytes()) for file in files])
    return {test: code + projects for test, code in found.items()}


def select(release: Release, directory: Path, covered: set[str], has_projects: bool) -> list[str]:
    """Return the release's tests that are neither `covered` nor in the current suite, and add them to `covered`."""
    tests, selected = directory / "tests", []
    has_new_examples = not examples(directory) <= covered
    covered.update(examples(directory))
    for pattern in release.files.split():
        if not (files := sorted(tests.glob(pattern))):
            raise SystemExit(f"{directory.name} has no tests/{pattern}; correct RELEASES")
        for name in (str(file.relative_to(tests)) for file in files):
            if name == _PROJECT_TESTS and not has_projects:
                continue
            if (ROOT / "tests" / name).exists():
                covered.update(_fingerprints_in(ROOT, name).values())
            for test, code in _fingerprints_in(directory, name).items():
                if f"{name}::{test}".startswith(tuple(release.excluded)):
                    continue
                must_run = code not in covered
                if name == _EXAMPLE_TESTS:  # They test the release's manual, whatever their own code is.
                    must_run = has_new_examples
                elif name == _PROJECT_TESTS and "write_examples" in code:  # It checks the manual's types too.
                    must_run |= has_new_examples
                if must_run:
                    covered.add(code)
                    selected.append(f"tests/{name}::{test}")
    return selected


def prepare(commit: str, covered: set[str], has_projects: bool) -> list[str]:
    """Unpack the tests of one release, and return those that are not yet `covered`."""
    directory = _BUILD / commit
    _extract(commit, directory)
    selection = select(RELEASES[commit], directory, covered, has_projects)
    for file in (directory / "tests").rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        for old, new in (RELEASES[commit].replaced | _MOVED_MODULES | _CHANGED_CALLS).items():
            source = source.replace(old, new)
        file.write_text(tolerate_private_imports(source), encoding="utf-8")
    return selection


def run(commit: str, selection: Sequence[str], pytest_arguments: Sequence[str]) -> bool:
    """Run the prepared tests of one release, and return whether they passed."""
    workers = f"--maxprocesses={2 + len(selection) // 20}"  # Starting one costs as much as many tests.
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", workers, *selection, *pytest_arguments]
    result = subprocess.run(command, cwd=_BUILD / commit, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(f"The tests of {commit}:\n{result.stdout}", flush=True)
    return result.returncode == 0


def main() -> None:
    """Run the tests of all releases, or of those given, and exit with an error if any fails."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0], allow_abbrev=False)
    parser.add_argument("--commit", action="append", choices=list(RELEASES), help="test only this release")
    parser.add_argument("--skip-without-history", action="store_true", help="succeed if git lacks the commits")
    parser.add_argument("--no-projects", action="store_true", help="leave out the projects in examples/")
    options, pytest_arguments = parser.parse_known_args()
    commits = options.commit or list(RELEASES)
    if missing := missing_commits(commits):
        print(
            f"cannot run the tests of {', '.join(missing)}: they are read from the git history, which is missing or "
            "incomplete here; use a git clone, and run `git fetch --unshallow` if it is shallow",
            file=sys.stderr,
        )
        raise SystemExit(0 if options.skip_without_history else 1)
    covered = examples(ROOT)
    passed = {}
    with ThreadPoolExecutor(2) as pool:  # Most releases have too few tests of their own to keep the cores busy.
        for commit in reversed(commits):
            if selection := prepare(commit, covered, not options.no_projects):
                passed[commit] = pool.submit(run, commit, selection, pytest_arguments)
    if failed := [commit for commit in passed if not passed[commit].result()]:
        raise SystemExit(f"tests of {', '.join(failed)} failed, so programs written for those releases may break")


if __name__ == "__main__":
    main()
