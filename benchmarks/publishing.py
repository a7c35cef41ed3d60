"""Print a benchmark's table, keep its figures as JSON, and write the table into the manual."""

from __future__ import annotations

import functools
import importlib
import json
import os
import platform
import re
import sysconfig
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from benchmarks import BENCHMARKS
from benchmarks.tables import section_of, with_section
from dualmode.version import __version__
from tests.harness.programs import label

PAGE: Final = Path(__file__).parents[1] / "docs" / "benchmarks.md"
#: The page for the tables that few users need, relative to the directory of `PAGE`.
_FURTHER_PAGE: Final = "internals/measurements.md"
RESULTS: Final = Path("bench-results")
_OPTIMISATIONS: Final = {"PGO": "--enable-optimizations", "LTO": "--with-lto"}

#: A benchmark's figures, which must be valid JSON, and a short description of its parameters.
Measured = tuple[Any, str]


def published(function: Callable[..., Measured]) -> Callable[..., None]:
    """Add --json, --save and --section to a benchmark whose module has `render(figures)`, and print its table."""
    name = next(name for name, (module, _) in BENCHMARKS.items() if f"benchmarks.{module}" == function.__module__)

    @click.option(
        "--json",
        "file",
        type=click.Path(dir_okay=False, path_type=Path),
        help=f"The file for the figures, which `publish` reads (default: a new file in {RESULTS}/).",
    )
    @click.option("--save", is_flag=True, help="Also write the table into the manual.")
    @click.option("--section", default=name, help="The name in the markers between which the table is written.")
    @functools.wraps(function)
    def run(file: Path | None, save: bool, section: str, **arguments: Any) -> None:
        programs = arguments.get("programs", ())
        if len(set(map(label, programs))) < len(programs):
            raise click.UsageError(f"a program is listed twice: {', '.join(map(label, programs))}")
        file = file or RESULTS / f"{section}-{time.strftime('%Y%m%d-%H%M%S')}.json"
        file.parent.mkdir(parents=True, exist_ok=True)
        figures, parameters = function(**arguments)
        conditions = f"dualmode {__version__}; {parameters}."
        record = {
            "benchmark": name,
            "section": section,
            "conditions": conditions,
            "machine": _machine(),
            "figures": figures,
        }
        file.write_text(json.dumps(record, indent=1) + "\n")
        click.echo(f"The figures are in {file}.", err=True)
        _show(record, save)

    return run


def _machine() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    hardware = f"{os.cpu_count()} cores, {model[1] if model else platform.machine()}"
    return f"{hardware}, Linux {platform.release().partition('-')[0]}, {_python()}."


def _python() -> str:
    """Return Python's version, and the optimisations that it was configured with."""
    arguments = sysconfig.get_config_var("CONFIG_ARGS") or ""
    found = [name for name, flag in _OPTIMISATIONS.items() if re.search(f"{flag}(?!=no)", arguments)]
    build = f"with {' and '.join(found)}" if found else "without PGO or LTO"
    return f"Python {platform.python_version()} configured {build}"


def pages() -> dict[Path, str]:
    """Return the text of each page that has tables."""
    return {file: file.read_text(encoding="utf-8") for file in (PAGE, PAGE.parent / _FURTHER_PAGE) if file.exists()}


def _show(record: dict[str, Any], save: bool) -> None:
    module = importlib.import_module(f"benchmarks.{BENCHMARKS[record['benchmark']][0]}")
    text = f"{module.render(record['figures'])}\n\n{record['conditions']}"
    machine = record.get("machine", "")
    with_machine = f"{text} {machine}".rstrip()
    click.echo(with_machine)
    if save:
        texts, section = pages(), record.get("section", record["benchmark"])
        file = next((file for file, page in texts.items() if section_of(page, section)), list(texts)[-1])
        page, introduction = texts[file], texts[PAGE].partition("\n## ")[0]
        is_usual_machine = machine in " ".join(introduction.split())  # The introduction names it once.
        text = text if is_usual_machine else with_machine
        if hasattr(module, "joined"):  # Its runs with different parameters share one table.
            text = module.joined(section_of(page, section), text)
        file.write_text(with_section(page, section, text), encoding="utf-8")


@click.command()
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False, path_type=Path))
def main(files: tuple[Path, ...]) -> None:
    """Write the tables of earlier runs into the manual. FILES are the JSON files of those runs."""
    for file in files:
        try:
            _show(json.loads(file.read_text()), save=True)
        except (ValueError, KeyError, TypeError) as error:
            raise click.ClickException(f"cannot publish {file}: not a benchmark's result file ({error!r})") from error
