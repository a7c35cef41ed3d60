"""The `options` command, with which etcdctl lists its global flags."""

from __future__ import annotations

from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.help import flag_table
from dualmode.ctl.invocation.call import Call


def _print_options(call: Call, words: tuple[str, ...]) -> None:
    print("\n".join(flag_table("Global flags", call.root.shared_flags)).lstrip())


OPTIONS: Final = Command("options", _print_options, help="List the flags that every command accepts.")
