"""The commands that print instructions and then run until Ctrl-C: `dualmode cluster` and `dualmode status-page`."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path

from tests.harness.processes import free_port
from tests.harness.servers import DUALMODE


@contextmanager
def running(*arguments: str, stderr: int | None = None, **variables: str) -> Iterator[subprocess.Popen[str]]:
    """Run dualmode with additional environment variables, and terminate it after the block."""
    command, environ = [*DUALMODE, *arguments], os.environ | variables
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, stderr=stderr, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def status_page(*flags: str, **variables: str) -> Iterator[str]:
    """Run `dualmode status-page`, and yield the URL that it prints."""
    with running("status-page", *flags, **variables) as process:
        url = process.stdout.readline().strip()
        assert url.startswith("http://127.0.0.1:")
        yield url
    assert process.returncode == 0


@contextmanager
def local_cluster(directory: Path, **variables: str) -> Iterator[tuple[str, Iterator[str]]]:
    """Run `dualmode cluster`, and yield its instructions and the lines that it prints later."""
    ports = [str(free_port()) for _ in range(6)]
    flags = [f"--dir={directory}", "--client-ports", *ports[:3], "--peer-ports", *ports[3:]]
    with running("cluster", *flags, stderr=subprocess.STDOUT, **variables) as process:
        instructions = "".join(takewhile(lambda line: "Ctrl-C" not in line, process.stdout))
        assert exported(instructions), instructions
        yield instructions, process.stdout


def exported(instructions: str) -> dict[str, str]:
    """Return the variables that the reader of `instructions` is told to export."""
    return {name: shlex.split(value)[0] for name, value in re.findall(r"export (\w+)=(.*)", instructions)}
