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

#: A server starts thirty times slower there.
START_SECONDS: Final = 300.0
#: "  1,234,567 (12.3%)  file:function [library]"; the first one is the total.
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
    """(of all, of each compiled function with what it calls), for one operation; one run before it is not counted."""
    profile = folder / "profile"
    # `env` becomes Python, which is to be counted: so children are.
    valgrind = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--trace-children=yes")
    command = (*valgrind, f"--callgrind-out-file={profile}", *program)
    with start_member(command, "counted", folder, None, FLAGS) as server:
        target = Target([server])
        bench = Bench(target, ONE, folder, USUAL)
        bench.fill()
        case.take(bench, 0.1)
        bench.speeds[case.workload, case.shape] = operations  # a run of a second then has so many
        switch("on", server.process.pid)
        operations = case.take(bench, 1.0).operations
        switch("off", server.process.pid)
        target.close()
    return read(profile, operations)


def switch(state: str, pid: int) -> None:
    """Counting."""
    subprocess.run(["callgrind_control", "-i", state, str(pid)], check=True, capture_output=True)


def read(profile: Path, operations: int) -> tuple[int, list[tuple[str, int]]]:
    """What `counted` gives, out of valgrind's file."""
    command = ["callgrind_annotate", "--inclusive=yes", "--threshold=100", str(profile)]
    lines = _LINE.findall(subprocess.run(command, check=True, capture_output=True, text=True).stdout)
    counts = [(text, int(number.replace(",", "")) // operations) for number, text in lines]
    functions = [(name[1], count) for text, count in counts[1:] if (name := _COMPILED_NAME.search(text))]
    return counts[0][1], functions


if __name__ == "__main__":
    main()
