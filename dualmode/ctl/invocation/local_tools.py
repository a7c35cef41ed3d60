"""The entry point of the tools that work on local files and need no connection, such as `dualmode certs`."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stdout

from dualmode.ctl.command_line.commands import Command, Invocation
from dualmode.ctl.command_line.flags import UsageError
from dualmode.ctl.command_line.help import help_of
from dualmode.runtime.ownership import permission_advice


def run_tool(tool: Command, arguments: Sequence[str]) -> int:
    """Run `tool` and return the exit code. Its commands raise `UsageError`, `OSError` or `ValueError`."""
    invocation = Invocation(f"dualmode {tool.name}", tool, arguments)
    try:
        invocation.find()
        parsed = invocation.flags.parse(invocation.rest)
        if parsed.given.pop("help", False) or invocation.command.run is None:
            print(help_of(invocation))
        else:
            with _deferred_output():
                invocation.command.run(parsed.words, **invocation.values(parsed))
    except UsageError as error:
        print(f"Error: {error}\nRun '{invocation.path} --help' for usage.", file=sys.stderr)
        return 2
    except BrokenPipeError:  # `main` exits quietly.
        raise
    except (OSError, ValueError) as error:
        print(f"Error: {_describe_error(error)}{permission_advice(error)}", file=sys.stderr)
        return 1
    return 0


@contextmanager
def _deferred_output() -> Iterator[None]:
    """Hold back standard output, so that a closed pipe cannot stop a command between two of its files."""
    output = io.StringIO()
    try:
        with redirect_stdout(output):
            yield
    finally:
        sys.stdout.write(output.getvalue())


def _describe_error(error: OSError | ValueError) -> str:
    if isinstance(error, OSError) and error.filename:
        return f"{error.filename}: {error.strerror}"
    return str(error)
