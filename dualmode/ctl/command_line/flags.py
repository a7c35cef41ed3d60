"""Flag parsing by pflag's rules: `--name=value`, `--name value`, `-w=json`, `-w json` and `-wjson`.

A boolean flag takes a value only after an equals sign. Flags and positional arguments may be mixed, and everything
after `--` is positional.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Literal

from dualmode.config.durations import SECOND, parse_duration, parse_period
from dualmode.config.redaction import HIDDEN, check_is_no_key, reason_for, redacted
from dualmode.ctl.command_line.numbers import HIGHEST, LOWEST, parse_int
from dualmode.ctl.output.go_strings import quoted

_TRUE: Final = ("1", "t", "T", "true", "TRUE", "True")
_FALSE: Final = ("0", "f", "F", "false", "FALSE", "False")

#: Whether a command works on the existing file or directory that an argument names, or stores its result there.
PathRole = Literal["input", "output"]


class UsageError(Exception):
    """An invalid command line. It is reported with a pointer to `--help`."""


class Flag:
    """The definition of a flag. `implicit_value`, unless None, is used when the flag is given without a value."""

    __slots__ = (
        "choices",
        "default",
        "default_path",
        "help",
        "implicit_value",
        "is_hidden",
        "is_list",
        "is_required",
        "name",
        "read",
        "role",
        "short",
    )

    def __init__(
        self,
        name: str,
        read: Callable[[str], Any],
        default: Any,
        help: str,  # noqa: A002
        short: str = "",
        *,
        implicit_value: Any = None,
        choices: Sequence[str] = (),
        is_required: bool = False,
        is_hidden: bool = False,
        is_list: bool = False,
        role: PathRole | None = None,
        default_path: str = "",
    ) -> None:
        self.name = name
        self.read = read
        self.default = default
        self.help = help
        self.short = short
        self.implicit_value = implicit_value
        #: Values offered in help and shell completion. The command itself validates the value.
        self.choices = choices
        self.is_required = is_required
        self.is_hidden = is_hidden
        #: Whether repeating the flag appends to its value rather than replacing it.
        self.is_list = is_list
        #: None unless the value can name a file or directory.
        self.role = role
        #: The path that the command uses without this flag. It can name other flags, as in `{name}.etcd`.
        self.default_path = default_path

    @property
    def variable(self) -> str:
        """The name of the keyword argument that receives this flag."""
        return self.name.replace("-", "_")

    @property
    def label(self) -> str:
        """The flag's names as shown in help and errors, such as `-w, --write-out`."""
        return f"-{self.short}, --{self.name}" if self.short else f"--{self.name}"

    def hidden(self) -> Flag:
        """Return a copy of this flag that is omitted from help."""
        options: dict[str, Any] = {"implicit_value": self.implicit_value, "is_hidden": True, "is_list": self.is_list}
        return Flag(self.name, self.read, self.default, self.help, self.short, role=self.role, **options)

    def value_of(self, text: str) -> Any:
        """Parse `text` as this flag's value. Raises UsageError with pflag's wording."""
        try:
            if self.role:
                check_is_no_key(text)
            return self.read(text)
        except ValueError as error:
            given = quoted(redacted(text).encode("utf-8", "surrogateescape"))
            raise UsageError(f'invalid argument {given} for "{self.label}" flag: {reason_for(text, error)}') from None


def boolean(name: str, help: str, short: str = "", *, default: bool = False) -> Flag:  # noqa: A002
    """Define a boolean flag, written `--prefix` or `--prefix=false`."""
    return Flag(name, _parse_bool, default, help, short, implicit_value=True)


def text(name: str, help: str, default: str = "", **options: Any) -> Flag:  # noqa: A002
    """Define a string flag."""
    return Flag(name, str, default, help, **options)


def number(name: str, help: str, default: int = 0, lowest: int = LOWEST, highest: int = HIGHEST) -> Flag:  # noqa: A002
    """Define an integer flag whose value must be between `lowest` and `highest`."""

    def read(text: str) -> int:
        found = parse_int(text, 0)
        if not lowest <= found <= highest:
            raise ValueError(f"{found} is not in the range {lowest} to {highest}")
        return found

    return Flag(name, read, default, help)


def path(name: str, help: str, role: PathRole = "input", **options: Any) -> Flag:  # noqa: A002
    """Define a flag whose value is a Path, or None if it is not given."""
    return Flag(name, _parse_path, None, help, role=role, **options)


def optional_dir(name: str, help: str, role: PathRole = "input", **options: Any) -> Flag:  # noqa: A002
    """Define a flag whose value is a directory's Path, or None if it is not given or, as in etcd's tools, is empty."""
    return Flag(name, lambda text: _parse_path(text) if text else None, None, help, role=role, **options)


def duration(name: str, help: str, default: float = 0.0) -> Flag:  # noqa: A002
    """Define a flag that takes a Go duration and yields seconds."""
    return Flag(name, lambda text: parse_duration(text) / SECOND, default, help)


def period(name: str, help: str, default: float = 0.0) -> Flag:  # noqa: A002
    """Define a flag that takes a Go duration, which may also have days and weeks, and yields seconds."""
    return Flag(name, lambda text: parse_period(text) / SECOND, default, help)


def _parse_bool(text: str) -> bool:
    if text not in _TRUE + _FALSE:
        raise ValueError(f"strconv.ParseBool: parsing {quoted(text.encode(errors='surrogateescape'))}: invalid syntax")
    return text in _TRUE


def _parse_path(text: str) -> Any:
    from pathlib import Path  # deferred: few commands have a path flag

    return Path(text)


class Parsed:
    """The flags and positional arguments of a parsed command line."""

    __slots__ = ("before_dash", "given", "words")

    def __init__(self) -> None:
        #: The values of the flags that were given, by `Flag.variable`.
        self.given: dict[str, Any] = {}
        self.words: list[str] = []
        #: The number of positional arguments before `--`, or None if there is no `--`.
        self.before_dash: int | None = None

    def record(self, flag: Flag, value: Any) -> None:
        """Record a flag's value. A repeated flag replaces its value, or extends it if it is a list."""
        known = self.given.get(flag.variable)
        self.given[flag.variable] = value if known is None or not flag.is_list else f"{known},{value}"


class Flags:
    """The set of flags that a command accepts."""

    def __init__(self, flags: Iterable[Flag]) -> None:
        self.all: Final = tuple(flags)
        self._known = {f"--{flag.name}": flag for flag in self.all} | {
            f"-{flag.short}": flag for flag in self.all if flag.short
        }

    def takes_next_word(self, word: str) -> bool:
        """Return whether the flag `word` takes the next word as its value.

        An unknown flag is assumed to, because it may belong to a subcommand that follows.
        """
        if "=" in word or not (word.startswith("--") or len(word) == 2):
            return False
        flag = self._known.get(word)
        return flag is None or flag.implicit_value is None

    def find(self, word: str) -> Flag | None:
        """Return the flag named `--name` or `-n`, or None."""
        return self._known.get(word)

    def parse(self, line: Sequence[str]) -> Parsed:
        """Split `line` into flags and positional arguments. Raises UsageError with pflag's wording."""
        parsed = Parsed()
        rest = iter(line)
        for word in rest:
            if word == "--":
                parsed.before_dash = len(parsed.words)
                parsed.words += rest
            elif word.startswith("--"):
                self._parse_long(word, rest, parsed)
            elif word.startswith("-") and word != "-":
                self._parse_short(word, rest, parsed)
            else:
                parsed.words.append(word)
        return parsed

    def _parse_long(self, word: str, rest: Iterator[str], parsed: Parsed) -> None:
        name, equals, value = word.partition("=")
        if name[2:3] in ("", "-"):
            raise UsageError(f"bad flag syntax: {redacted(word)}")
        flag = self._known.get(name)
        if flag is None:
            raise UsageError(f"unknown flag: {redacted(name)}")
        if equals:
            parsed.record(flag, flag.value_of(value))
        elif flag.implicit_value is not None:
            parsed.record(flag, flag.implicit_value)
        else:
            parsed.record(flag, flag.value_of(_next(rest, name)))

    def _parse_short(self, word: str, rest: Iterator[str], parsed: Parsed) -> None:
        """Parse a word of short flags: any number of boolean flags, optionally followed by one with a value."""
        letters = word[1:]
        while letters:
            flag = self._known.get(f"-{letters[0]}")
            if flag is None:
                raise UsageError(f"unknown shorthand flag: '{letters[0]}' in -{self._shown(letters)}")
            remainder = letters[1:]
            if len(remainder) > 1 and remainder[0] == "=":
                parsed.record(flag, flag.value_of(remainder[1:]))
                return
            if flag.implicit_value is None:
                parsed.record(flag, flag.value_of(remainder or _next(rest, f"'{letters[0]}' in -{letters}")))
                return
            parsed.record(flag, flag.implicit_value)
            letters = remainder

    def _shown(self, letters: str) -> str:
        """Return unknown short flags for an error. Unless they spell a long flag, they may be a password or a value."""
        if len(letters) == 1 or f"--{letters.partition('=')[0]}" in self._known:
            return redacted(letters)
        return letters[0] + HIDDEN


def _next(rest: Iterator[str], name: str) -> str:
    for word in rest:
        return word
    raise UsageError(f"flag needs an argument: {name}")
