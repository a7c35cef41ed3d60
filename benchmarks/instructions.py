"""Count a member's instructions per operation with valgrind, which is repeatable where timing is not.

    python -m benchmarks.instructions --only put --shape 10x10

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

from benchmarks.cases import Case, plan
from benchmarks.loaders import USUAL
from benchmarks.measure import Bench
from benchmarks.targets import FLAGS, PROGRAMS, Target
from benchmarks.workloads import ONE
from tests.interop import processes
from tests.interop.servers import start_member

#: The start-up timeout. A server starts about 30 times slower under valgrind.
START_SECONDS: Final = 300.0
#: A line such as "  1,234,567 (12.3%)  file:function [library]". The first one is the total.
_LINE: Final = re.compile(r"^ *([\d,]+) \([ \d.]+%\)  (\S.*)$", re.MULTILINE)
_COMPILED_NAME: Final = re.compile(r"CPyDef_(\w+)")


@click.command()
@click.option("--only", default="put", show_default=True, help="Use the first workload whose name contains this text.")
@click.option("--shape", default="10x10", show_default=True)
@click.option("--ours", type=click.Choice(["dualmode", "compiled"]), default="compiled", show_default=True)
@click.option("--operations", default=10_000, show_default=True)
@click.option("--most", default=30, show_default=True, help="Number of functions to list.")
def main(only: str, shape: str, ours: str, operations: int, most: int) -> None:
    """Count the instructions per operation of a single member."""
    if shutil.which("valgrind") is None:
        raise click.UsageError("valgrind is not installed")
    cases = [case for case in plan(only, shape) if case.topology is ONE]
    if not cases:
        raise click.UsageError(f"no workload has {only!r} in its name and the shape {shape}")
    processes.READY_TIMEOUT_SECONDS = processes.STOP_TIMEOUT_SECONDS = START_SECONDS
    with tempfile.TemporaryDirectory(prefix="instructions-") as folder:
        total, functions = counted(cases[0], PROGRAMS[ours], operations, Path(folder))
    click.echo(f"{cases[0].name} {shape}, {ours}: {total:,} instructions per operation")
    for name, instructions in functions[:most]:
        click.echo(f"{instructions:9,}  {name}")


def counted(case: Case, program: tuple[str, ...], operations: int, folder: Path) -> tuple[int, list[tuple[str, int]]]:
    """Return the instructions per operation after a warm-up run: the total, and each compiled function's share."""
    profile = folder / "profile"
    # The command may start with `env`, which executes Python, so child programs must be traced.
    valgrind = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--trace-children=yes")
    command = (*valgrind, f"--callgrind-out-file={profile}", *program)
    with start_member(command, "counted", folder, None, FLAGS) as server:
        target = Target([server])
        bench = Bench(target, ONE, folder, USUAL)
        bench.fill()
        case.take(bench, 0.1)
        bench.speeds[case.workload, case.shape] = operations  # makes a one-second run do that many operations
        switch("on", server.process.pid)
        operations = case.take(bench, 1.0).operations
        switch("off", server.process.pid)
        target.close()
    return read(profile, operations)


def switch(state: str, pid: int) -> None:
    """Turn callgrind's instrumentation "on" or "off"."""
    subprocess.run(["callgrind_control", "-i", state, str(pid)], check=True, capture_output=True)


def read(profile: Path, operations: int) -> tuple[int, list[tuple[str, int]]]:
    """Parse a callgrind profile into the result of `counted`."""
    command = ["callgrind_annotate", "--inclusive=yes", "--threshold=100", str(profile)]
    lines = _LINE.findall(subprocess.run(command, check=True, capture_output=True, text=True).stdout)
    counts = [(text, int(number.replace(",", "")) // operations) for number, text in lines]
    functions = [(name[1], count) for text, count in counts[1:] if (name := _COMPILED_NAME.search(text))]
    return counts[0][1], functions


if __name__ == "__main__":
    main()
