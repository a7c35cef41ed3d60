"""Settings and fixtures for the whole test suite."""

from __future__ import annotations

import contextlib
import gc
import importlib.util
import os
import random
import signal
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, Phase, settings

from tests.compiled import IS_COMPILED
from tests.harness import forked
from tests.harness.processes import ServerProcess
from tests.tiers import further_full_variants

#: Every test in these directories starts real servers.
SLOW_DIRECTORIES = (
    "tests/campaigns/differential/",
    "tests/campaigns/runbooks/",
    "tests/campaigns/soak/",
    "tests/harness/",
    "tests/system/interop/",
    "tests/system/operations/",
)
#: Every test in these needs a platform or a browser.
FULL_DIRECTORIES = ("tests/system/platforms/", "tests/status/browser/")
#: The default timeout is in pyproject.toml.
FULL_TIMEOUT_SECONDS = 1800

# By default Hypothesis fails examples that take too long by the wall clock, which is flaky on a busy machine.
settings.register_profile("any-machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
# The examples are fixed, so that an unrelated change never fails on an old bug. Search for new examples with
# `make test ARGS="--hypothesis-profile=search"`.
settings.register_profile("same-examples", settings.get_profile("any-machine"), derandomize=True)
settings.register_profile("search", settings.get_profile("any-machine"), max_examples=1000, print_blob=True)
# The plain modules establish the properties. A smaller sample shows that the compiled ones behave alike.
settings.register_profile("compiled", settings.get_profile("same-examples"), max_examples=25)
# `make mutation` needs to know only whether a test fails, not its smallest example.
settings.register_profile("mutation", settings.get_profile("same-examples"), phases=[Phase.explicit, Phase.generate])
settings.load_profile("compiled" if IS_COMPILED else "same-examples")

# A shell starts `make test &` with SIGINT ignored. Child processes would inherit that, and an interrupted etcdctl would
# keep running. A signal with a handler is reset to its default in a child.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# By default structlog lets rich draw each logged traceback, which blocks a server in this process for seconds.
_PLAIN_RENDERER = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
structlog.configure(processors=[*structlog.get_config()["processors"][:-1], _PLAIN_RENDERER])

# The suite starts hundreds of members and proxies, and imports are 90% of their start-up time.
ServerProcess.start_child = staticmethod(forked.start_child)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shuffle", metavar="SEED", help="run the test files in a random order, to expose shared state")
    parser.addoption(
        "--sample-full",
        action="store_true",
        help="of the variants of a test that are marked full, run only the first; for a repetition on another build",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave the directories of slow tests unread in a run of the fast tests."""
    return _is_left_out(collection_path, config) or None


def _is_left_out(path: Path, config: pytest.Config) -> bool:
    slow = (config.rootpath / directory for directory in SLOW_DIRECTORIES + FULL_DIRECTORIES)
    return config.option.markexpr == "not slow" and any(map(path.is_relative_to, slow))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Keep the garbage collector away from the millions of objects that collection creates for the whole run."""
    gc.disable()
    try:
        _import_share_of_modules(session.config)
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def _own_share(config: pytest.Config) -> slice | None:
    """Return this worker's share of a list, or None unless several workers run the whole suite."""
    worker = getattr(config, "workerinput", None)
    if worker is None or config.args != ["tests"]:
        return None
    return slice(int(worker["workerid"].removeprefix("gw")), None, worker["workercount"])


def _import_share_of_modules(config: pytest.Config) -> None:
    """Import this worker's share of the test modules first, so that the other workers find their bytecode cached.

    On a fresh clone, all workers would otherwise rewrite the assertions of the same modules at the same time.
    """
    if not (share := _own_share(config)):
        return
    paths = [path for path in sorted(Path(__file__).parent.rglob("test_*.py")) if not _is_left_out(path, config)]
    for path in paths[share]:
        # Collection imports the module again, and reports the error or the skip.
        with contextlib.suppress(Exception, pytest.skip.Exception):
            importlib.import_module(".".join(path.relative_to(config.rootpath).with_suffix("").parts))


def _scan_share_of_package(config: pytest.Config) -> None:
    """Let Hypothesis find the constants in this worker's share of the package, and cache them for the other workers.

    It parses every imported module for example values. On a fresh clone, all workers would do that at the same time.
    """
    if not (share := _own_share(config)):
        return
    with contextlib.suppress(ImportError):  # The function is private, and only time is lost without it.
        from hypothesis.internal.constants_ast import constants_from_module

        for name in sorted(name for name in sys.modules if name.startswith("dualmode."))[share]:
            constants_from_module(sys.modules[name])


@pytest.hookimpl(tryfirst=True)  # Before `-m` selects tests by their markers.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Complete the markers of the tiers, and skip tests that need plain modules in a compiled build."""
    _scan_share_of_package(config)  # Hypothesis scans the rest in this hook.
    if seed := config.option.shuffle:
        items.sort(key=lambda item: random.Random(f"{seed} {item.location[0]}").random())
    for item in items:
        if item.nodeid.startswith(FULL_DIRECTORIES):
            item.add_marker(pytest.mark.full)
        is_full = item.get_closest_marker("full") is not None
        if is_full or item.nodeid.startswith(SLOW_DIRECTORIES):
            item.add_marker(pytest.mark.slow)
        if is_full and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(FULL_TIMEOUT_SECONDS))
        if item.get_closest_marker("rocksdb") and not importlib.util.find_spec("rocksdict"):
            item.add_marker(pytest.mark.skip(reason="needs rocksdict"))
        if IS_COMPILED and item.get_closest_marker("plain"):
            item.add_marker(pytest.mark.skip(reason="needs the uncompiled modules"))
    if config.option.sample_full:
        left_out = set(further_full_variants(items))
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]


@pytest.fixture
def deep_recursion() -> Iterator[None]:
    """Pause the garbage collector, because its callbacks and other tests' finalizers fail at the recursion limit."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture(autouse=True)
def _restore_log_configuration() -> Iterator[None]:
    """Undo the logging configuration of a test that runs the program in this process."""
    before = structlog.get_config()
    yield
    structlog.configure(**before)


# Without cached bytecode, each member would spend a second compiling its modules at start-up.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
