"""The context that a command receives in addition to its arguments and flags."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dualmode.ctl.command_line.commands import Command
    from dualmode.ctl.invocation.data_dirs import LoadDataDirs
    from dualmode.ctl.invocation.global_flags import GlobalOptions


class Call:
    """The context of one command invocation."""

    __slots__ = ("before_dash", "load_data_dirs", "options", "program", "root")

    def __init__(
        self,
        program: str,
        root: Command,
        options: GlobalOptions,
        before_dash: int | None,
        load_data_dirs: LoadDataDirs,
    ) -> None:
        #: The name under which the program was invoked, such as `dualmode ctl`.
        self.program = program
        self.root = root
        self.options = options
        #: The number of positional arguments before `--`, or None if there is no `--`.
        self.before_dash = before_dash
        self.load_data_dirs = load_data_dirs
