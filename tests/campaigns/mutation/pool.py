"""The pytest processes of a campaign, each in its own copy of the checkout."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.campaigns.mutation import worker
from tests.campaigns.mutation.selection import CampaignError

_PLUGINS = ("pytest_timeout", "pytest_trio.plugin", "_hypothesis_pytestplugin", "no:cacheprovider", worker.__name__)
_OPTIONS = ("--disable-plugin-autoload", "--assert=plain", "--tb=line", "-q", "-mnot full")


class Worker:
    """A pytest process that runs the plugin in `worker.py`."""

    def __init__(self, directory: Path, files: Mapping[str, bytes], arguments: Sequence[str]) -> None:
        self.directory = directory
        _synchronize(directory, files)
        self._log = directory.with_suffix(".log")
        ours, theirs = socket.socketpair()
        search_path = os.pathsep.join(map(str, (directory, Path(__file__).parents[3])))
        with ours, theirs, self._log.open("w") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "pytest", *_OPTIONS, *(f"-p{name}" for name in _PLUGINS), *arguments],
                cwd=directory,
                env={**os.environ, "PYTHONPATH": search_path, worker.CHANNEL_VARIABLE: str(theirs.fileno())},
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
            self._stream = ours.makefile("rw")

    def request(self, **fields: object) -> Any:
        """Return the response to a request. The worker limits its time. Raises CampaignError if it has exited."""
        try:
            print(json.dumps(fields), file=self._stream, flush=True)
            return json.loads(self._stream.readline())
        except (OSError, ValueError):
            output = self._log.read_text()[-3000:]
            raise CampaignError(f"pytest has exited. Correct the cause, and repeat the command:\n{output}") from None

    def close(self) -> None:
        """Let the process exit."""
        with contextlib.suppress(OSError):  # It has already exited.
            self._stream.close()
        try:
            self._process.wait(30)
        finally:
            self._process.kill()


def _synchronize(directory: Path, files: Mapping[str, bytes]) -> None:
    """Make a directory hold exactly these files. Unchanged files keep their bytecode."""
    for path in list(directory.rglob("*.py")):
        if str(path.relative_to(directory)) not in files:
            path.unlink()
    for name, content in files.items():
        path = directory / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            if content.startswith(b"#!"):
                path.chmod(0o755)
            shutil.rmtree(path.parent / "__pycache__", ignore_errors=True)


def work_through(
    tasks: Iterator[Any], jobs: int, start: Callable[[int], Worker], perform: Callable[[Worker, Any], None]
) -> None:
    """Perform each task with one of `jobs` workers. The first exception stops them all."""
    lock, stopped = threading.Lock(), threading.Event()

    def serve(number: int) -> None:
        own = None
        try:
            while not stopped.is_set():
                with lock:
                    task = next(tasks, None)
                if task is None:
                    return
                own = own or start(number)
                perform(own, task)
        finally:
            stopped.set()
            if own:
                own.close()

    with ThreadPoolExecutor(jobs) as threads:
        try:
            list(threads.map(serve, range(jobs)))
        finally:
            stopped.set()
