"""A pytest plugin that collects tests once, and then runs each request of the campaign in a forked process.

A fork saves the second or two that the imports would cost for each mutant. The forking process runs no test itself,
because a fork would lose RocksDB's threads.
"""

import contextlib
import gc
import importlib.util
import json
import mmap
import os
import resource
import select
import shutil
import signal
import socket
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from types import CodeType, FunctionType

import pytest
from _pytest.runner import runtestprotocol

#: The environment variable with the descriptor of the socket to the campaign.
CHANNEL_VARIABLE = "MUTATION_CHANNEL"
#: A mutant can allocate in an endless loop.
MEMORY_LIMIT_BYTES = 4 << 30
#: A test with a mutant may take this many times as long as without, plus the margins below.
SLOWDOWN = 4
CPU_MARGIN_SECONDS = 2
WAITING_MARGIN_SECONDS = 8
#: Longer than pytest's own timeout, which names the test.
TRACE_TIMEOUT_SECONDS = 400


def pytest_configure(config: pytest.Config) -> None:
    """Declare the marker of pytest-xdist, which is not loaded."""
    config.addinivalue_line("markers", "xdist_group")


def pytest_runtestloop(session: pytest.Session) -> bool:
    """Serve requests until the campaign closes the socket."""
    if session.testsfailed:
        raise session.Interrupted("some tests cannot be collected")
    functions = defaultdict(list)
    gc.unfreeze()
    for function in gc.get_objects():
        if type(function) is FunctionType:
            functions[function.__code__.co_filename].append(function)
    gc.freeze()
    with socket.socket(fileno=int(os.environ.pop(CHANNEL_VARIABLE))) as channel, channel.makefile("rw") as stream:
        for line in stream:
            request = json.loads(line)
            if "source" in request:
                response = _try_mutant(session, functions, **request)
            else:
                response = _trace(session, **request)
            print(json.dumps(response), file=stream, flush=True)
    return True


def _trace(session: pytest.Session, test_file: str, probe_file: str) -> list[dict]:
    """Run a file's tests, and return each one's duration, failure and probes."""
    items = [item for item in session.items if item.nodeid.startswith(f"{test_file}::")]

    def run() -> Iterator[dict]:
        with open(probe_file, "r+b") as file, mmap.mmap(file.fileno(), 0) as probes:
            probes[:] = bytes(len(probes))
            for result in _run_tests(items):
                reached, probes[:] = probes[:], bytes(len(probes))
                yield {**result, "probes": [index for index, byte in enumerate(reached) if byte]}

    results = _in_child(run(), [TRACE_TIMEOUT_SECONDS] * len(items))
    unfinished = items[len(results) :][:1]
    return results + [{"test": item.nodeid, "failure": "It crashed or hung.", "probes": []} for item in unfinished]


def _try_mutant(
    session: pytest.Session, functions: dict, path: str, first_line: int, source: str, tests: dict[str, float]
) -> dict:
    """Run tests with a mutated module until one fails. `tests` has their durations without the mutant."""
    by_name = {item.nodeid: item for item in session.items}
    items = [by_name[name] for name in tests if name in by_name]
    module = Path(path).absolute()
    try:
        code = compile(source, str(module), "exec", dont_inherit=True)
    except SyntaxError:
        return {"status": "invalid"}

    def run() -> Iterator[dict]:
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_LIMIT_BYTES, MEMORY_LIMIT_BYTES))
        codes = {(new.co_qualname, new.co_firstlineno): new for new in _codes_in(code)}
        for function in functions[str(module)]:
            if function.__code__.co_firstlineno == first_line:
                function.__code__ = codes.get((function.__code__.co_qualname, first_line), function.__code__)
        results = _run_tests(items)
        for item in items:
            signal.setitimer(signal.ITIMER_PROF, SLOWDOWN * tests[item.nodeid] + CPU_MARGIN_SECONDS)
            yield next(results)

    # Child processes and later imports read the file.
    original = module.read_text()
    _rewrite(module, source)
    try:
        limits = [SLOWDOWN * tests[item.nodeid] + WAITING_MARGIN_SECONDS for item in items]
        results = _in_child(run(), limits, stops_at_failure=True)
    finally:
        _rewrite(module, original)
    if results and results[-1]["failure"]:
        return {"status": "killed", "by": results[-1]["test"]}
    return {"status": "timeout", "by": items[len(results)].nodeid} if items[len(results) :] else {"status": "survived"}


def _rewrite(module: Path, source: str) -> None:
    module.write_text(source)
    # Python would take the bytecode for current if the size and the second of the change are the same.
    Path(importlib.util.cache_from_source(str(module))).unlink(missing_ok=True)


def _codes_in(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _codes_in(constant)


def _run_tests(items: list[pytest.Item]) -> Iterator[dict]:
    for item, following in zip(items, [*items[1:], None], strict=False):
        started = time.monotonic()
        failures = [report.longreprtext for report in runtestprotocol(item, False, following) if report.failed]
        failure = (failures[0][-500:] or "It failed.") if failures else ""
        yield {"test": item.nodeid, "seconds": round(time.monotonic() - started, 4), "failure": failure}


def _in_child(results: Iterator[dict], limits_seconds: list[float], *, stops_at_failure: bool = False) -> list[dict]:
    """Return the results that a forked process produces, each within its limit. Then kill it and its children."""
    reader, writer = os.pipe()
    directory = tempfile.mkdtemp(prefix="mutant")
    if not (child := os.fork()):
        try:
            os.setpgid(0, 0)  # A new session would have its own share of the processors, whatever its niceness.
            os.environ["TMPDIR"] = tempfile.tempdir = directory
            with open(writer, "w") as stream:
                for result in results:
                    print(json.dumps(result), file=stream, flush=True)
        except BaseException:
            traceback.print_exc(file=sys.__stderr__)
        finally:
            os._exit(0)
    os.close(writer)
    received = bytearray()
    try:
        while (count := received.count(b"\n")) < len(limits_seconds):
            if not select.select([reader], [], [], limits_seconds[count])[0] or not (data := os.read(reader, 1 << 20)):
                break
            received += data
            if stops_at_failure and received.count(b'"failure": ""}\n') < received.count(b"\n"):
                break
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child, signal.SIGKILL)
        os.waitpid(child, 0)
        os.close(reader)
        shutil.rmtree(directory, ignore_errors=True)
    finished = [json.loads(line) for line in received.split(b"\n")[:-1]]
    failed = [number for number, result in enumerate(finished) if result["failure"]]
    return finished[: failed[0] + 1] if stops_at_failure and failed else finished
