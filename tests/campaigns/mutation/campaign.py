"""Select mutants, find the tests that reach each, and run those tests with the mutant."""

import itertools
import json
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from tests.campaigns.mutation.functions import Function, digest_of, functions_of, with_probes
from tests.campaigns.mutation.mutants import ExpressionEdits, Mutant, mutants_of
from tests.campaigns.mutation.pool import Worker, work_through
from tests.campaigns.mutation.selection import (
    PACKAGE,
    CampaignError,
    changed_lines,
    checkout_files,
    distance,
    is_selected,
)

#: A test file that has changed or was asked for counts as a module's own if it is within the first distance, and
#: otherwise has that distance. The second is that of a file that only other modules have selected.
_ADDED, _FAR = 2, 4
#: Roughly what pytest itself needs for a test.
_OVERHEAD_SECONDS = 0.005
_PROGRESS_INTERVAL_SECONDS = 30


@dataclass(frozen=True)
class Settings:
    """The options of a campaign, which `__main__.py` explains."""

    since: str | None = None
    paths: Sequence[str] = ()
    exclude: Sequence[str] = ()
    tests: Sequence[str] = ()
    lines_only: bool = False
    jobs: int = 1
    minutes: float = float("inf")
    seconds_per_mutant: float = 10
    seed: int = 0
    skip_failing: bool = False
    pytest_arguments: Sequence[str] = ()


class Trace(NamedTuple):
    """A test that passes without a mutant."""

    name: str
    file: str
    seconds: float


class Journal(dict[str, Any]):
    """A dictionary that appends its entries to a file, so that an interrupted campaign can continue."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.touch()
        super().__init__(json.loads(line) for line in path.read_text().split("\n")[:-1])

    def record(self, key: str, value: Any) -> None:
        """Set and store an entry."""
        self[key] = value
        with self._path.open("a") as file:
            file.write(json.dumps([key, value]) + "\n")


class Campaign:
    """The mutants of a checkout as it was at the start, so that it can be edited during a run."""

    def __init__(self, root: Path, directory: Path, settings: Settings, expression_edits: ExpressionEdits) -> None:
        """Select the mutants. Raises CampaignError if the commit or a path does not exist."""
        self._directory, self._settings = directory, settings
        self._deadline = time.monotonic() + 60 * settings.minutes
        self._files = {name: (root / name).read_bytes() for name in checkout_files(root)}
        for path in (*settings.paths, *settings.exclude, *settings.tests):
            if not any(is_selected(name, [path]) for name in self._files):
                raise CampaignError(f"There is no file in {path}. Give paths from the top of the checkout.")
        self._changed = changed_lines(root, settings.since) if settings.since else None
        #: In a seeded order, so that those which fit in the time limit are a random sample.
        self.mutants = sorted(self._select(expression_edits), key=lambda mutant: digest_of(settings.seed, mutant.key))
        self._functions = {mutant.function.digest: mutant.function for mutant in self.mutants}
        self._distances = self._nearest_tests({function.path for function in self._functions.values()})
        self._versions = {name: digest_of(self._files[name]) for name in self._distances}
        directory.mkdir(parents=True, exist_ok=True)
        self._traces = Journal(directory / "traces.jsonl")
        self._results = Journal(directory / "results.jsonl")
        self._tests_by_probe: dict[str, list[Trace]] = {}
        self._kills: Counter[tuple[str, str]] = Counter()
        self._index_traces()

    def source(self, path: str) -> str:
        """Return the text of a file."""
        return self._files[path].decode()

    def _select(self, expression_edits: ExpressionEdits) -> Iterator[Mutant]:
        settings = self._settings
        for path in self._files if self._changed is None else self._changed:
            is_wanted = is_selected(path, settings.paths or [PACKAGE]) and not is_selected(path, settings.exclude)
            if not (is_wanted and path.endswith(".py") and is_selected(path, [PACKAGE])):
                continue
            for function in functions_of(path, self.source(path)):
                if self._has_changed(path, function.first_line, function.node.end_lineno):
                    for mutant in mutants_of(function, self.source(path), expression_edits):
                        if not settings.lines_only or self._has_changed(path, mutant.edit.start[0], mutant.edit.end[0]):
                            yield mutant

    def _has_changed(self, path: str, first_line: int, last_line: int) -> bool:
        return self._changed is None or not self._changed[path].isdisjoint(range(first_line, last_line + 1))

    def _nearest_tests(self, modules: set[str]) -> dict[str, dict[str, int]]:
        """Return the test files to run, each with its distance from the modules that it is run for."""
        distances = {}
        for name in self._files:
            if Path(name).match("test_*.py") and not is_selected(name, self._settings.exclude):
                is_added = name in (self._changed or ()) or is_selected(name, self._settings.tests)
                source = self.source(name)
                near = {module: found for module in modules if (found := distance(module, name, source)) is not None}
                if is_added:
                    near = {module: 0 if near.get(module, _FAR) <= _ADDED else _ADDED for module in modules}
                if near:
                    distances[name] = near
        return distances

    def _is_traced(self, test_file: str) -> bool:
        trace = self._traces.get(test_file)
        needed = {digest for digest, function in self._functions.items() if function.path in self._distances[test_file]}
        return bool(trace) and trace["version"] == self._versions[test_file] and needed <= set(trace["functions"])

    def _index_traces(self) -> None:
        self._tests_by_probe = defaultdict(list)
        self.untraced = [name for name in self._distances if not self._is_traced(name)]
        for name in sorted(self._distances.keys() - self.untraced):
            for test in self._traces[name]["tests"]:
                if not test["failure"]:
                    trace = Trace(test["test"], name, test["seconds"])
                    for probe in test["probes"]:
                        self._tests_by_probe[probe].append(trace)

    def failures(self) -> dict[str, str]:
        """Return the tests that fail without a mutant, with their messages."""
        traces = (self._traces[name] for name in self._distances if name not in self.untraced)
        return {test["test"]: test["failure"] for trace in traces for test in trace["tests"] if test["failure"]}

    def is_called(self, function: Function) -> bool:
        """Return whether any of the selected tests calls a function."""
        return bool(self._tests_by_probe.get(f"{function.digest}:0"))

    def tests_of(self, mutant: Mutant) -> tuple[list[Trace], int]:
        """Return the nearest and fastest tests that reach a mutant and fit in its time, and how many reach it."""
        reaching = self._tests_by_probe.get(mutant.probe, [])
        by_file = defaultdict(list)
        for test in sorted(reaching, key=lambda test: test.seconds):
            by_file[test.file].append(test)
        # The files take turns, so that one large table does not use up the time. Nearer files get more turns.
        costs = {}
        for file, tests in by_file.items():
            weight = 3 ** self._distances[file].get(mutant.function.path, _FAR)
            totals = itertools.accumulate(test.seconds + _OVERHEAD_SECONDS for test in tests)
            costs.update({test: weight * total for test, total in zip(tests, totals, strict=True)})
        chosen, seconds = [], 0.0
        for test in sorted(costs, key=costs.__getitem__):
            if not chosen or seconds + test.seconds < self._settings.seconds_per_mutant:
                chosen.append(test)
                seconds += test.seconds + _OVERHEAD_SECONDS
        return chosen, len(reaching)

    def _remaining_tests(self, mutant: Mutant) -> list[Trace]:
        passed = set(self._results.get(mutant.key, {}).get("passed", ()))
        return [test for test in self.tests_of(mutant)[0] if self._test_key(test) not in passed]

    def _test_key(self, test: Trace) -> str:
        return digest_of(test.name, self._versions[test.file])[:8]

    def status(self, mutant: Mutant) -> str:
        """Return `killed`, `timeout`, `invalid`, `survived`, `not reached` or `not run`."""
        result = self._results.get(mutant.key, {})
        reaching = self._tests_by_probe.get(mutant.probe, [])
        if result.get("status") == "invalid":
            return "invalid"
        if "by" in result and any(test.name == result["by"] for test in reaching):
            return result["status"]
        if self.untraced or self._remaining_tests(mutant):
            return "not run"
        return "survived" if reaching else "not reached"

    def run(self) -> None:
        """Test the mutants that have no result yet. Raises CampaignError if a test fails without a mutant."""
        retried = set() if self._settings.skip_failing else {name.partition("::")[0] for name in self.failures()}
        self._trace(sorted({*self.untraced, *retried}))
        if (failures := self.failures()) and not self._settings.skip_failing:
            listed = "".join(f"\n  {name}: {message.strip()}" for name, message in failures.items())
            raise CampaignError(f"These tests fail without a mutant. Correct them, or pass --skip-failing:{listed}")
        if self.untraced:
            return
        pending = [mutant for mutant in self.mutants if self.status(mutant) == "not run"]
        test_files = sorted({test.file for mutant in pending for test in self._remaining_tests(mutant)})
        arguments = [*self._settings.pytest_arguments, *test_files]

        def start(number: int) -> Worker:
            return Worker(self._directory / f"copy-{number}", self._files, arguments)

        work_through(self._in_time(pending, "mutants"), self._settings.jobs, start, self._try)

    def _in_time(self, tasks: Sequence[Any], what: str) -> Iterable[Any]:
        """Yield tasks until the time limit, and print the progress."""
        next_report = 0.0
        for number, task in enumerate(tasks):
            if (now := time.monotonic()) > self._deadline:
                return
            if now > next_report:
                print(f"{number} of {len(tasks)} {what}", file=sys.stderr, flush=True)
                next_report = now + _PROGRESS_INTERVAL_SECONDS
            yield task

    def _trace(self, test_files: list[str]) -> None:
        """Run test files without a mutant, and record the statements that each test reaches."""
        probes: list[str] = []
        probed = {
            path: with_probes(path, self.source(path), self._functions, probes, "PROBE_FILE")
            for path in sorted({function.path for function in self._functions.values()} if test_files else ())
        }

        def start(number: int) -> Worker:
            copy = self._directory / f"copy-{number}"
            probe_file = copy.with_suffix(".probes")
            probe_file.write_bytes(bytes(len(probes)))
            files = {path: text.replace("PROBE_FILE", str(probe_file), 1).encode() for path, text in probed.items()}
            return Worker(copy, self._files | files, [*self._settings.pytest_arguments, *test_files])

        def trace(worker: Worker, name: str) -> None:
            tests = worker.request(test_file=name, probe_file=str(worker.directory.with_suffix(".probes")))
            for test in tests:
                test["probes"] = [probes[index] for index in test["probes"]]
            self._traces.record(
                name, {"version": self._versions[name], "functions": [*self._functions], "tests": tests}
            )

        work_through(self._in_time(test_files, "test files without a mutant"), self._settings.jobs, start, trace)
        self._index_traces()

    def _try(self, worker: Worker, mutant: Mutant) -> None:
        function = mutant.function
        # A test that has noticed one mutant of a function often notices the next.
        tests = sorted(self._remaining_tests(mutant), key=lambda test: -self._kills[function.digest, test.name])
        result = worker.request(
            path=function.path,
            first_line=function.first_line,
            source=mutant.edit.apply(self.source(function.path)),
            tests={test.name: test.seconds for test in tests},
        )
        if result["status"] == "killed":
            self._kills[function.digest, result["by"]] += 1
        elif result["status"] == "survived":
            earlier = self._results.get(mutant.key, {}).get("passed", [])
            result["passed"] = earlier + [self._test_key(test) for test in tests]
        self._results.record(mutant.key, result)
