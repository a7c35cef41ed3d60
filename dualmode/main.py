"""Does: the dispatcher: argv becomes a member, a proxy, or a tool.

    main(argv)                     the sub-command
      start.serve                  a member or a proxy: flags > environment > file
      TOOLS                        all else

What is not asked for is not imported: scripts call `ctl`, and call it often.
"""

from __future__ import annotations

import io
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from dualmode.errors import ConfigError, StartError

if TYPE_CHECKING:
    from dualmode.ctl.data_dirs import DataDirs
    from dualmode.start import Runner

EXIT_ORDERLY = 0
EXIT_ERROR = 1
EXIT_CONFIGURATION = 2

_MODES = ("member", "proxy")
#: etcd's commands for what `dualmode proxy` does.
_ETCD_PROXIES = (("grpc-proxy", "start"), ("gateway", "start"))


def console() -> None:
    """The `dualmode` program."""
    _open_what_was_closed()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # a terminal that cannot show a letter is no reason to fail
    try:
        code = _run_as(os.path.basename(sys.argv[0]))
        sys.stdout.flush()
    except KeyboardInterrupt:  # outside of a run, which ends in order
        code = _end_by(signal.SIGINT)
    except BrokenPipeError:  # `dualmode config | head`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        code = EXIT_ERROR
    sys.exit(code)


def _open_what_was_closed() -> None:
    """With `>&-` the next file or connection would have the number of the standard output, and what is printed."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - until the end


def _end_by(number: signal.Signals) -> int:
    """As a program ends that does nothing about a signal. A shell takes an exit code for "I have dealt with ^C", and
    goes on with its loop."""
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    return 128 + number


def _run_as(program: str) -> int:
    """A link named `etcdctl` or `etcdutl` to the program is all that their scripts need. A shell that completes a line
    calls it with a variable of its own."""
    if program in ("dualmode", "etcdctl", "etcdutl") and (asked := os.environ.get(f"_{program.upper()}_COMPLETE")):
        from dualmode.ctl.program import complete

        return complete(program, asked)
    if program in ("etcdctl", "etcdutl"):
        return _ctl(sys.argv[1:], program)
    return main(sys.argv[1:], os.environ)


def main(argv: Sequence[str], environ: Mapping[str, str], run_mode: Runner | None = None) -> int:
    """Does what the arguments ask for and gives the exit code. `run_mode` is there for tests."""
    command, arguments = split_command(argv)
    try:
        if command in TOOLS:
            return TOOLS[command](arguments, environ)
        from dualmode import start

        return start.serve(command, arguments, environ, run_mode or start.run)
    except ConfigError as error:
        _tell_faults(error.faults)
        return EXIT_CONFIGURATION
    except StartError as error:
        print(f"dualmode: {error}", file=sys.stderr)
        return EXIT_ERROR


def split_command(argv: Sequence[str]) -> tuple[str, list[str]]:
    """The sub-command, empty when the first argument is a flag (or a word we do not know, a fault later).

    etcd starts its proxies as `grpc-proxy start` and `gateway start`."""
    if tuple(argv[:2]) in _ETCD_PROXIES:
        return argv[0], list(argv[2:])
    if argv and (argv[0] in TOOLS or argv[0] in _MODES):
        return argv[0], list(argv[1:])
    return "", list(argv)


# --- Tools ---------------------------------------------------------------------------------------------------


def _help(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    from dualmode.config.help import help_text

    print(help_text(next(iter(arguments), "")))
    return EXIT_ORDERLY


def _version(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    from dualmode.config.help import version_text

    print(version_text())
    return EXIT_ORDERLY


def _config(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    from dualmode.config.load import load
    from dualmode.config.show import WRITE_OUT, show
    from dualmode.start import choose

    command, flags = split_command(arguments)
    loaded = load(command, flags, environ, WRITE_OUT)
    if loaded.asks_for("help"):
        return _help(["config"], environ)
    choice = choose(loaded)
    print(show(loaded, choice.mode))
    for notice in choice.notices:
        print(f"notice: {notice}", file=sys.stderr)
    return EXIT_ORDERLY


def _certs(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    from dualmode.ctl.certs import main as certs_main

    return certs_main(list(arguments))


def _ctl(arguments: Sequence[str], name: str, usage_code: int | None = None) -> int:
    from dualmode.ctl.program import main as ctl_main

    try:
        return ctl_main(arguments, _load_data_dirs, name, usage_code)
    except BrokenPipeError:  # `etcdctl get --prefix "" | head`
        return _end_by(signal.SIGPIPE)


def _load_data_dirs() -> DataDirs:
    from dualmode.member import offline
    from dualmode.runtime import log

    log.configure("warn", "auto")
    return offline


#: Sub-commands other than the modes.
TOOLS: dict[str, Callable[[Sequence[str], Mapping[str, str]], int]] = {
    "backup": lambda arguments, environ: _ctl(["backup", *arguments], "dualmode"),
    "certs": _certs,
    "config": _config,
    "ctl": lambda arguments, environ: _ctl(arguments, "dualmode ctl"),
    "help": _help,
    "snapshot": lambda arguments, environ: _ctl(["snapshot", *arguments], "dualmode", EXIT_CONFIGURATION),
    "version": _version,
}


def _tell_faults(faults: Sequence[str]) -> None:
    count = "1 fault" if len(faults) == 1 else f"{len(faults)} faults"
    print(f"dualmode: {count} in the configuration, nothing was started:", file=sys.stderr)
    for fault in faults:
        print(f"  {fault}", file=sys.stderr)
    print("`dualmode help member` and `dualmode help proxy` list all options.", file=sys.stderr)
