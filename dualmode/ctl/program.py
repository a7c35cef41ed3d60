"""The entry point of `dualmode ctl`, `etcdctl` and `etcdutl`."""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from dualmode.ctl.command_line.commands import Command, Invocation
from dualmode.ctl.command_line.flags import UsageError
from dualmode.ctl.errors import Exit, as_command_error
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.invocation.global_flags import options_of
from dualmode.errors import REQUEST_TOO_LARGE, DualmodeError, RpcError

if TYPE_CHECKING:
    from dualmode.ctl.invocation.data_dirs import LoadDataDirs

#: How a server refuses a request. gRPC's own limit is slightly above etcd's, and is checked first.
_TOO_LARGE: Final = (REQUEST_TOO_LARGE.message, "grpc: received message larger than max")


def commands_of(program: str) -> Command:
    """Return the command tree for the invoked program name, importing only that tree."""
    if program == "etcdutl":
        from dualmode.ctl.etcdutl import UTL

        return UTL
    from dualmode.ctl.etcdctl import CTL

    return CTL


def main(
    arguments: Sequence[str],
    load_data_dirs: LoadDataDirs,
    program_name: str,
    usage_code: int | None = None,
    root: Command | None = None,
) -> int:
    """Run one command and return etcdctl's exit code for it.

    `usage_code`, if given, replaces the code of usage errors, and `root` replaces the program's command tree.
    """
    atexit.register(gc.freeze)  # Collecting all modules at exit would take a tenth of a command's time.
    invocation = Invocation(program_name, root or commands_of(program_name), arguments)
    try:
        return _run(invocation, program_name, load_data_dirs)
    except UsageError as error:
        _print_error(f"Error: {error}\nRun '{invocation.path} --help' for usage.")
        return usage_code or Exit.ERROR
    except DualmodeError as error:
        failure = as_command_error(error)
        _print_error(f"Error: {failure}{_permission_advice(error)}")
        return usage_code if usage_code and failure.is_usage_error else failure.code
    except UnicodeEncodeError:  # The text may be a password.
        _print_error("Error: an argument is not valid UTF-8; only keys and values may contain arbitrary bytes")
        return Exit.BAD_ARGUMENTS
    except BrokenPipeError:
        raise
    except OSError as error:
        _print_error(f"Error: {error}{_permission_advice(error)}")
        return Exit.IO


def _run(invocation: Invocation, program: str, load_data_dirs: LoadDataDirs) -> int:
    root = invocation.command
    invocation.find()
    command, parsed = invocation.command, invocation.flags.parse(invocation.rest)
    if parsed.given.pop("help", False) or invocation.is_for_help or command.run is None:
        from dualmode.ctl.command_line.help import help_of

        print(help_of(invocation))
        return Exit.OK
    flags = invocation.values(parsed)
    options = options_of(parsed.given, {} if program == "etcdutl" else os.environ)
    call = Call(program, root, options, parsed.before_dash, load_data_dirs)
    try:
        return command.run(call, tuple(parsed.words), **flags) or Exit.OK
    except RpcError as error:
        if error.message.startswith(_TOO_LARGE):  # The last line stays etcdctl's.
            _print_error(
                "The request exceeds the server's --max-request-bytes, which is 1.5 MiB by default. Split the value or "
                "the transaction, or raise that option on every member and proxy."
            )
        is_down = getattr(error, "is_refused", False) and "," not in options.endpoints
        if not getattr(error, "may_have_left", True) and not is_down:
            from dualmode.ctl.diagnosis.queries import explain_waiting  # slow to import

            explain_waiting(options)
        raise


def _permission_advice(error: BaseException) -> str:
    from dualmode.runtime.ownership import permission_advice  # deferred: needed only for errors

    return permission_advice(error)


def _print_error(text: str) -> None:
    print(text, file=sys.stderr)
