"""The command tree, and resolution of a command line to a command by cobra's rules.

A command's flags may precede it, as in `--data-dir DIR snapshot restore FILE`. A name may be abbreviated to a unique
prefix; scripts commonly write `compact` for `compaction`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from dualmode.config.redaction import is_secret_flag, redacted
from dualmode.ctl.command_line.flags import Flag, Flags, Parsed, PathRole, UsageError, boolean

HELP: Final = boolean("help", "Print help and exit.", "h")


class Command:
    """A command, or a group of subcommands.

    `run` receives the Call, the tuple of positional arguments, and each flag as a keyword argument.
    """

    def __init__(
        self,
        name: str,
        run: Callable[..., Any] | None = None,
        usage: str = "",
        *,
        help: str,  # noqa: A002
        examples: Mapping[str, str] | None = None,
        roles: Sequence[PathRole] = (),
        flags: Sequence[Flag] = (),
        shared_flags: Sequence[Flag] = (),
        commands: Mapping[str, Command] | Iterable[Command] = (),
        unabbreviated: Sequence[str] = (),
        is_hidden: bool = False,
    ) -> None:
        self.name = name
        self.run = run
        #: The positional arguments as shown in help, such as `KEY [RANGE_END]`.
        self.usage = usage
        #: The roles of the first positional arguments, if they can name files or directories.
        self.roles = roles
        self.help = help
        #: The arguments of each example, as they follow the command's name in a shell, and a sentence about it.
        self.examples = examples or {}
        self.flags = flags
        #: Flags that the group's subcommands inherit.
        self.shared_flags = shared_flags
        self.commands: Mapping[str, Command] = (
            commands if isinstance(commands, Mapping) else {command.name: command for command in commands}
        )
        #: The subcommands that must be written in full.
        self._unabbreviated = unabbreviated
        self.is_hidden = is_hidden

    def named(self, word: str) -> Command | None:
        """Return the subcommand whose name is `word` or is the only one starting with it, or else None."""
        if word in self.commands:
            return self.commands[word]
        matches = [name for name in self.commands if name.startswith(word) and name not in self._unabbreviated]
        return self.commands[matches[0]] if len(matches) == 1 else None


class Invocation:
    """The command that a command line selects, and the flags that it accepts. Call `find` to resolve it."""

    def __init__(self, program: str, root: Command, line: Sequence[str]) -> None:
        self.command = root
        #: The program name followed by the names of the commands found so far.
        self.path = program
        #: The command line without those names.
        self.rest = list(line)
        #: The flags of the command and its parent groups. `flags` also includes the global ones.
        self.own_flags: tuple[Flag, ...] = tuple(root.flags)
        self._shared: tuple[Flag, ...] = ()
        self.global_flags = tuple(root.shared_flags)
        self.flags = Flags((HELP, *self.global_flags, *self.own_flags))
        #: Whether the word `help` preceded the command, as in `help lease grant`.
        self.is_for_help = False

    def find(self) -> None:
        """Descend to the selected command. Raises UsageError if a command name is unknown."""
        while self.command.commands and (position := self._next_word()) is not None:
            word = self.rest[position]
            if word == "help":
                del self.rest[position]
                self.is_for_help = True
                continue
            found = self.command.named(word)
            if found is None:
                suggestions = _suggestions(word, self.command.commands)
                raise UsageError(f'unknown command {self._shown(position)} for "{self.path}"{suggestions}')
            del self.rest[position]
            self.command = found
            self.path += f" {found.name}"
            self._shared += tuple(found.shared_flags)
            self.own_flags = (*self._shared, *found.flags)
            self.flags = Flags((HELP, *self.global_flags, *self.own_flags))

    def values(self, parsed: Parsed) -> dict[str, Any]:
        """Return the command's flag values, including defaults. Raises UsageError if a required flag is missing."""
        flags = {flag.variable: flag for flag in self.own_flags}
        missing = sorted(
            f'"{flag.name}"' for name, flag in flags.items() if flag.is_required and name not in parsed.given
        )
        if missing:
            raise UsageError(f"required flag(s) {', '.join(missing)} not set")
        return {name: parsed.given.get(name, flag.default) for name, flag in flags.items()}

    def paths(self, words: Sequence[str], values: Mapping[str, Any]) -> list[tuple[str, PathRole]]:
        """Return the paths and URLs that the command declares, given its positional arguments and its flags' values."""
        named = list(zip(words, self.command.roles, strict=False))
        for flag in self.flags.all:
            if flag.role:
                text = str(values.get(flag.variable) or flag.default_path.format_map(values))
                names = text.split(",") if flag.is_list else [text]
                named += [(name, flag.role) for name in names]
        return [(name, role) for name, role in named if name != "-"]  # That is standard input or output.

    def _shown(self, position: int) -> str:
        """Return the word at `position` for an error, or only its place if it may be a part of a secret value."""
        for earlier in self.rest[max(0, position - 2) : position]:
            flag = earlier.partition("=")[0]
            if is_secret_flag(flag):
                return f"after the value of {flag}"
        return f'"{redacted(self.rest[position])}"'

    def _next_word(self) -> int | None:
        """Return the index of the first word that is neither a flag nor a flag's value, or None."""
        position = 0
        while position < len(self.rest) and (word := self.rest[position]) != "--":
            if word and not word.startswith("-"):
                return position
            position += 2 if word.startswith("-") and self.flags.takes_next_word(word) else 1
        return None


def _suggestions(word: str, commands: Mapping[str, Command]) -> str:
    """Suggest the subcommands named `word`, such as `endpoint health`, or else the commands that resemble it."""
    from difflib import get_close_matches  # deferred: needed only for errors

    nested = [f"{name} {word}" for name, group in commands.items() if word in group.commands]
    suggestions = "".join(f"\n\t{name}" for name in nested or get_close_matches(word, list(commands)))
    return f"\n\nDid you mean this?{suggestions}\n" if suggestions else ""
