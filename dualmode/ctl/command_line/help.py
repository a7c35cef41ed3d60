"""The output of `--help` for a command."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from dualmode.config.durations import SECOND, format_duration
from dualmode.ctl.command_line.commands import HELP, Invocation
from dualmode.ctl.command_line.flags import Flag

_COLUMNS: Final = 110
#: Maximum width of the name column. A longer name gets a line of its own.
_NAME_COLUMNS: Final = 34


def help_of(invocation: Invocation) -> str:
    """Return the help of the selected command: usage, description, examples, subcommands and flags."""
    command = invocation.command
    arguments = "COMMAND" if command.commands else command.usage
    lines = [f"Usage: {invocation.path} [FLAGS] {arguments}".rstrip(), "", *_paragraphs(command.help)]
    if command.examples:
        lines += ["", "Examples:"]
        for arguments, description in command.examples.items():
            lines += [f"  # {description}", f"  {invocation.path} {arguments}".rstrip()]
    subcommands = [
        (name, subcommand.help) for name, subcommand in sorted(command.commands.items()) if not subcommand.is_hidden
    ]
    lines += _table("Commands", [(name, description.partition("\n")[0]) for name, description in subcommands])
    lines += flag_table("Flags", (*invocation.own_flags, HELP))
    lines += flag_table("Global flags", invocation.global_flags)
    return "\n".join(lines)


def flag_table(title: str, flags: Iterable[Flag]) -> Iterable[str]:
    """Return the lines of a section of the help that describes `flags`."""
    rows = [(_label_with_placeholder(flag), flag.help + _default_note(flag)) for flag in flags if not flag.is_hidden]
    return _table(title, rows)


def _default_note(flag: Flag) -> str:
    """Return the flag's default in parentheses. As in etcdctl, zero, false and empty defaults are omitted."""
    if not flag.default or not isinstance(flag.default, (str, int, float)):
        return ""
    if isinstance(flag.default, float):
        return f" (default {format_duration(round(flag.default * SECOND))})"
    return f" (default {'true' if flag.default is True else flag.default})"


def _paragraphs(text: str) -> Iterator[str]:
    """Wrap `text` to the page width, leaving indented lines unchanged."""
    for line in text.splitlines():
        yield from [line] if line.startswith("  ") or not line else textwrap.wrap(line, _COLUMNS)


def _table(title: str, rows: Sequence[tuple[str, str]]) -> Iterable[str]:
    if not rows:
        return
    width = min(max(len(name) for name, _ in rows), _NAME_COLUMNS)
    yield from ("", f"{title}:")
    for name, description in rows:
        first, *rest = textwrap.wrap(description, _COLUMNS - width - 4) or [""]
        if len(name) > width:
            yield f"  {name}"
            yield f"  {'':{width}}  {first}"
        else:
            yield f"  {name:{width}}  {first}"
        for line in rest:
            yield f"  {'':{width}}  {line}"


def _label_with_placeholder(flag: Flag) -> str:
    """Return the flag's label with a placeholder for its value, such as `--order ASCEND|DESCEND`."""
    if flag.implicit_value is not None:
        return flag.label
    kind = "|".join(flag.choices) or {bool: "", int: "N", float: "DURATION"}.get(type(flag.default), "TEXT")
    return f"{flag.label} {kind}"
