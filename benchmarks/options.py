"""The command-line options that several benchmarks share."""

from __future__ import annotations

import functools
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from tests.harness.programs import BUILDS, COMPILED

SECONDS_OPTION: Final = click.option("--seconds", default=1.0, help="Duration of each run.")
REPETITIONS_OPTION: Final = click.option("--repetitions", "--rounds", default=3, help="Runs per row and program.")
RUNS_OPTION: Final = click.option(
    "--runs", type=click.IntRange(1), default=1, help="Complete runs, each with new clusters."
)
ONLY_OPTION: Final = click.option(
    "--only", multiple=True, help="Measure only the rows whose name contains this text. Repeatable."
)


def values_option(default: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return the option that chooses a key of `dataset.VALUES`."""
    text = "Generated pods of 11 to 51 kB, or incompressible values of mostly 1 to 10 KiB."
    return click.option("--values", type=click.Choice(["pods", "noise"]), default=default, help=text)


def programs_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that choose the programs, and pass `function` their list as `programs`."""

    @click.option("--etcd", metavar="PATH", default="etcd", help="The etcd to compare with; etcd is 3.5.1 from PyPI.")
    @click.option(
        "--build",
        "--ours",
        "builds",
        multiple=True,
        metavar="NAME",
        help="compiled or plain. Repeatable (default: both, if `make wheel` has been run).",
    )
    @click.option(
        "--program",
        "chosen",
        multiple=True,
        metavar="NAME",
        help="etcd, compiled, plain, or the path of etcd or dualmode. Repeat it to list all programs, baseline first.",
    )
    @functools.wraps(function)
    def with_programs(etcd: str, builds: tuple[str, ...], chosen: tuple[str, ...], **arguments: Any) -> Any:
        builds = builds or (("compiled", "plain") if COMPILED.exists() else ("plain",))
        programs = [_checked(etcd if name == "etcd" else name) for name in chosen or ("etcd", *builds)]
        return function(programs=programs, **arguments)

    return with_programs


def _checked(program: str) -> str:
    if program == "compiled" and not COMPILED.exists():
        raise click.UsageError("the compiled build is missing; run `make wheel` first")
    if program == "etcd" or program in BUILDS:
        return program
    if not (path := shutil.which(program)):
        raise click.UsageError(f"{program} is neither etcd, compiled, plain nor an executable file")
    return str(Path(path).absolute())


def selected(names: list[str], only: tuple[str, ...]) -> list[str]:
    """Return the names that contain a text of `only`, ignoring case, or all names if it is empty.

    Raises `UsageError` if a text is in no name.
    """
    for text in only:
        if not any(text.lower() in name.lower() for name in names):
            raise click.UsageError(f"no row has {text!r} in its name; the rows are: {'; '.join(names)}")
    return [name for name in names if not only or any(text.lower() in name.lower() for text in only)]
