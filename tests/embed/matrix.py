"""`python -m tests.embed.matrix`: run each kind of program on each installed Python, and print a table.

Each cell is a process that starts a member and uses puts, gets, watches and locks.
The test suite runs only the quick kinds, on its own Python.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.embed.environments import environment
from tests.embed.programs import run_program
from tests.harness.python_clients import CannotInstallError

#: The program for threads and green threads.
SYNC_PROGRAM: Final = """
import threading
import dualmode
with dualmode.Member() as member, member.client(timeout=30) as etcd:
    etcd.put("a", "b")
    assert etcd.get("a").text == "b"
    with etcd.lock("door"), etcd.watch("a", from_revision=1) as events:
        assert events.next(30).text == "b"
        threading.Timer(0.05, etcd.put, ["a", "c"]).start()
        assert events.next(30).text == "c"
print("used")
"""
#: The same for an event loop. The kind of program supplies `run`.
ASYNC_PROGRAM: Final = """
import dualmode

async def main():
    async with dualmode.AsyncClient(member.url, timeout=30) as etcd:
        await etcd.put("a", "b")
        async with etcd.lock("door"), etcd.watch("a") as events:
            await etcd.put("a", "c")
            assert (await events.next(30)).text == "c"
    print("used")

with dualmode.Member() as member:
    run(main)
"""
PROCESS_POOL: Final = """
import multiprocessing
import dualmode

def work(number):
    etcd.put(f"from/{number}", "x")
    with dualmode.Member() as own, own.client() as other:
        return other.count("")

if __name__ == "__main__":
    with dualmode.Member() as member, member.client() as etcd:
        with multiprocessing.get_context("fork").Pool(2) as pool:
            assert pool.map(work, range(4)) == [0] * 4
        assert member.is_running and etcd.count("from/") == 4
    print("used")
"""
CELERY: Final = """
import os, signal, threading
import dualmode
from celery import Celery
from dualmode.embed.member import wait_until

app = Celery("program", broker="memory://")
app.conf.worker_redirect_stdouts = False

@app.task
def work(number):
    with etcd.lock("work"):
        etcd.put(f"from/{number}", str(os.getpid()))

def submit_tasks():
    for number in range(4):
        work.delay(number)
    wait_until(lambda: etcd.count("from/") == 4, 60, "all tasks are done")
    os.kill(os.getpid(), signal.SIGTERM)

if __name__ == "__main__":
    with dualmode.Member() as member, member.client() as etcd:
        threading.Thread(target=submit_tasks).start()
        try:
            app.worker_main(["worker", "-c2", "--max-tasks-per-child=1", "--loglevel=error", "--without-mingle"])
        except SystemExit:
            pass
        assert member.is_running and etcd.count("from/") == 4
        assert len({kv.value for kv in etcd.get_prefix("from/")}) == 4  # each worker exits after one task
    print("used")
"""
NOTEBOOK: Final = """
import nbformat
from nbclient import NotebookClient

cells = [
    "import dualmode; member = dualmode.Member().start(); etcd = member.client(); etcd.put('a', 'b').revision > 0",
    "asynchronous = member.async_client(); (await asynchronous.get('a')).text",
    "async with asynchronous.lock('door') as lock: print(lock.is_held)",
    "await asynchronous.aclose(); etcd.close(); member.close()",
]
notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(cell) for cell in cells])
NotebookClient(notebook, timeout=60, kernel_name="python3").execute()
outputs = [output.get("text") or output["data"]["text/plain"] for cell in notebook.cells for output in cell.outputs]
assert outputs == ["True", "'b'", "True\\n"], outputs
print("used")
"""


@dataclass(frozen=True)
class Kind:
    """A kind of program, which is one row of the table."""

    name: str
    program: str
    packages: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()
    #: Whether the program's libraries may write to stderr.
    may_write_stderr: bool = False
    #: Whether the test suite runs it.
    is_quick: bool = False


KINDS: Final = (
    Kind("threads", SYNC_PROGRAM),
    Kind("`-W error -X dev`", SYNC_PROGRAM, flags=("-W", "error", "-X", "dev")),
    Kind("`-O`", SYNC_PROGRAM.replace("assert ", "_ = "), flags=("-O",)),
    Kind("asyncio", "import asyncio\n\ndef run(main): asyncio.run(main())\n" + ASYNC_PROGRAM),
    Kind("trio", "from trio import run\n" + ASYNC_PROGRAM),
    Kind("uvloop", "import uvloop\n\ndef run(main): uvloop.run(main())\n" + ASYNC_PROGRAM, ("uvloop",), is_quick=True),
    Kind(
        "eventlet",
        "import eventlet\neventlet.monkey_patch()\n" + SYNC_PROGRAM,
        ("eventlet",),
        may_write_stderr=True,
        is_quick=True,
    ),
    Kind("gevent", "from gevent import monkey\nmonkey.patch_all()\n" + SYNC_PROGRAM, ("gevent",), is_quick=True),
    Kind("process pools", PROCESS_POOL),
    Kind("celery's workers", CELERY, ("celery",), may_write_stderr=True),
    Kind("notebooks", NOTEBOOK, ("ipykernel", "nbclient"), may_write_stderr=True),
)


def pythons() -> Iterator[tuple[str, str]]:
    """Yield the version and path of this Python, and of those from 3.11 on the PATH or of pyenv, uv and conda."""
    interpreters = [Path(sys.executable)]
    interpreters += [Path(path) for minor in range(11, 16) if (path := shutil.which(f"python3.{minor}"))]
    for root, pattern in (
        (os.environ.get("PYENV_ROOT", ""), "versions/*/bin/python3"),
        (os.environ.get("UV_PYTHON_INSTALL_DIR", str(Path.home() / ".local/share/uv/python")), "*/bin/python3"),
        (os.environ.get("MAMBA_ROOT_PREFIX", ""), "envs/*/bin/python3"),
    ):
        if root:
            interpreters += sorted(Path(root).glob(pattern))
    version_script = (
        "import sys, sysconfig; print(*sys.version_info[:2], sysconfig.get_config_var('Py_GIL_DISABLED') or 0)"
    )
    seen = set()
    for interpreter in interpreters:
        result = subprocess.run([interpreter, "-c", version_script], capture_output=True, text=True, check=False)
        if result.returncode:
            continue
        major, minor, is_free_threaded = map(int, result.stdout.split())
        name = f"{major}.{minor}{'t' if is_free_threaded else ''}"
        if (major, minor) >= (3, 11) and name not in seen:
            seen.add(name)
            yield name, str(interpreter)


def cell(kind: Kind, python: str) -> str:
    """Run one program and return "yes", "NO" or pip's error."""
    try:
        interpreter = environment(kind.packages, python)
    except CannotInstallError as error:
        return f"pip: {str(error).splitlines()[-1][:100]}"
    with tempfile.TemporaryDirectory() as directory:
        try:
            output = run_program(
                kind.program, Path(directory), *kind.flags, python=interpreter, is_silent=not kind.may_write_stderr
            )
        except (AssertionError, subprocess.TimeoutExpired) as error:
            print(error, file=sys.stderr)
            return "NO"
    return "yes" if output[-1:] == ["used"] else "NO"


def main() -> int:
    """Print the table, and return exit status 1 if any program failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kinds", nargs="*", help="substrings of the kinds to run (default: all)")
    parser.add_argument(
        "--python", action="append", default=[], help="Python version to test, such as 3.12; repeatable"
    )
    arguments = parser.parse_args()
    columns = [(name, path) for name, path in pythons() if not arguments.python or name in arguments.python]
    print("| Program |", " | ".join(name for name, _ in columns), "|")
    print("| --- |" + " --- |" * len(columns))
    failed = False
    for kind in KINDS:
        if arguments.kinds and not any(part in kind.name for part in arguments.kinds):
            continue
        cells = [cell(kind, path) for _, path in columns]
        failed = failed or "NO" in cells
        print(f"| {kind.name} |", " | ".join(cells), "|", flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
