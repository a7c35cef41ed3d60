"""Count a member's instructions per operation with valgrind, which is repeatable where timing is not.

On a busy machine, CPU time varies by a factor of 2 while the instruction count varies by 1%. Kernel instructions are
not counted. For the compiled build, functions are also listed with their inclusive counts.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

import click

from benchmarks import real_use
from benchmarks.options import selected
from benchmarks.workloads import WORKLOADS, Workload, checked_shape
from tests.harness import processes
from tests.harness.grpc_client import Client
from tests.harness.programs import FLAGS, member_command
from tests.harness.servers import start_member

#: The start-up timeout. A server starts about 30 times slower under valgrind.
START_SECONDS: Final = 300.0
#: A line such as "  1,234,567 (12.3%)  file:function [library]". The first one is the total.
_LINE: Final = re.compile(r"^ *([\d,]+) \([ \d.]+%\)  (\S.*)$", re.MULTILINE)
_COMPILED_NAME: Final = re.compile(r"CPyDef_(\w+)")


@click.command()
@click.option("--only", default="put", help="Use the first row of `workloads` whose name contains this text.")
@click.option("--shape", default="10x10", help="Connections x calls in flight.")
@click.option("--build", "--ours", type=click.Choice(["compiled", "plain", "dualmode"]), default="compiled")
@click.option("--operations", default=10_000, help="Number of operations to count.")
@click.option("--most", default=30, help="Number of functions to list.")
def main(only: str, shape: str, build: str, operations: int, most: int) -> None:
    """Count the instructions per operation of a single member."""
    if shutil.which("valgrind") is None:
        raise click.UsageError("valgrind is not installed")
    name = selected(list(WORKLOADS), (only,))[0]
    processes.READY_TIMEOUT_SECONDS = processes.STOP_TIMEOUT_SECONDS = START_SECONDS
    with tempfile.TemporaryDirectory(prefix="bench-") as root:
        total, functions = _count(WORKLOADS[name], checked_shape(shape), build, operations, Path(root))
    click.echo(f"{name}, {shape}, {build}: {total:,} instructions per operation")
    for function, instructions in functions[:most]:
        click.echo(f"{instructions:9,}  {function}")


def _count(
    workload: Workload, shape: str, program: str, operations: int, directory: Path
) -> tuple[int, list[tuple[str, int]]]:
    """Return the instructions per operation after a warm-up run: in total, and for each compiled function."""
    profile = directory / "profile"
    # The command may start with `env`, which executes Python, so child programs must be traced.
    valgrind = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--trace-children=yes")
    command = (*valgrind, f"--callgrind-out-file={profile}", *member_command(program))
    with start_member(command, "member", directory, None, FLAGS) as server:
        with Client(server.target, timeout_seconds=START_SECONDS) as client:
            real_use.fill(client)
        with workload.connected(server, shape) as session:
            session.run(lambda: session.started >= operations // 10)
            _instrument("on", server.process.pid)
            result = session.run(lambda: session.started >= operations)
            _instrument("off", server.process.pid)
    return _parse_profile(profile, result.operations)


def _instrument(state: str, pid: int) -> None:
    """Turn callgrind's instrumentation "on" or "off"."""
    subprocess.run(["callgrind_control", "-i", state, str(pid)], check=True, capture_output=True)


def _parse_profile(profile: Path, operations: int) -> tuple[int, list[tuple[str, int]]]:
    """Parse a callgrind profile into the result of `_count`."""
    command = ["callgrind_annotate", "--inclusive=yes", "--threshold=100", str(profile)]
    lines = _LINE.findall(subprocess.run(command, check=True, capture_output=True, text=True).stdout)
    counts = [(text, int(number.replace(",", "")) // operations) for number, text in lines]
    functions = [(name[1], count) for text, count in counts[1:] if (name := _COMPILED_NAME.search(text))]
    return counts[0][1], functions
