"""`python -m benchmarks NAME`: run one benchmark."""

from __future__ import annotations

import importlib
import resource
import signal
import sys

import click

from benchmarks import BENCHMARKS


class Benchmarks(click.Group):
    """A group that imports only the benchmark that it runs."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in BENCHMARKS:
            return None
        return importlib.import_module(f"benchmarks.{BENCHMARKS[cmd_name][0]}").main

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, summary) for name, (_, summary) in BENCHMARKS.items()])


@click.group(cls=Benchmarks, context_settings={"show_default": True, "max_content_width": 120})
def main() -> None:
    """Measure dualmode against etcd. Data goes into a temporary directory, which TMPDIR chooses."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))  # The servers inherit it.


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # Stop the servers and delete their data.
    main(prog_name="python -m benchmarks")
