"""Command-line parsing by the rules of Go's flag package, which etcd uses.

A flag has one or two dashes and is written `--flag=value` or `--flag value`. A boolean flag alone means true and takes
a value only after `=`. Unlike Go, parsing continues after an error, so that all errors are reported together.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from dualmode.config.given import RawValue, ReadResult, Source, hint
from dualmode.config.ineffective import graded
from dualmode.config.option import Option
from dualmode.config.redaction import is_secret_flag, redacted
from dualmode.config.wrapping import unwrap


def parse_flags(arguments: Sequence[str], options: Mapping[str, Option]) -> ReadResult:
    """Parse `arguments`, collecting errors in the result. `options` maps every name and alias to its option."""
    result = ReadResult()
    remaining = list(reversed(arguments))
    # The previous flag, if its value is secret. An unexpected word after it may be the rest of that value.
    secret_flag = ""
    while remaining:
        argument = remaining.pop()
        if argument == "--":
            result.errors += [_positional(redacted(word), None) for word in reversed(remaining)]
            break
        is_flag = len(argument) > 1 and argument.startswith("-")
        name, equals, text = argument.removeprefix("-").removeprefix("-").partition("=")
        option = options.get(name) if is_flag else None
        if secret_flag and option is None and not argument.startswith("--"):
            result.errors.append(f"a word after the value of {secret_flag} is not a valid flag; check the quotes")
            continue
        spelling = argument.partition("=")[0]
        secret_flag = spelling if is_secret_flag(spelling) else ""
        is_followed_by_value = bool(remaining) and not remaining[-1].startswith("-")
        if not is_flag:
            result.errors.append(_positional(redacted(argument), result.given[-1] if result.given else None))
            continue
        if not name or name.startswith("-"):
            result.errors.append(f"bad flag syntax: {redacted(argument)}")
            continue
        if option is None:
            result.errors.append(f"flag provided but not defined: --{redacted(name)}{hint(name, list(options), '--')}")
            if not equals and is_followed_by_value:
                remaining.pop()
            continue
        if not equals:
            if option.kind.is_bool or (option.is_obsolete and not is_followed_by_value):
                text = "true"
            elif remaining:
                text = remaining.pop()
                _report_flag_as_value(name, text, options, result)
            else:
                result.errors.append(f"flag needs an argument: --{name}")
                continue
        result.given.append(RawValue(option, text, Source("flag", f"--{name}")))
    return result


def join_repeated(flags: Sequence[RawValue], names: Sequence[str]) -> list[RawValue]:
    """Return `flags` with the values of each repeated list among `names` joined."""
    joined = list(flags)
    for name in names:
        repeats = [raw for raw in flags if raw.option.name == name]
        if len(repeats) > 1:
            joined.append(_joined(repeats))
    return joined


def _joined(repeats: Sequence[RawValue]) -> RawValue:
    """Return one list with all the values, or else the first value whose quotes are invalid, so that it is reported."""
    texts = []
    for raw in repeats:
        try:
            texts.append(unwrap(raw.text))
        except ValueError:
            return raw
    return RawValue(repeats[-1].option, ",".join(texts), repeats[-1].source)


def _report_flag_as_value(name: str, text: str, options: Mapping[str, Option], result: ReadResult) -> None:
    """Add a notice if the value of the flag `name` is another flag, as after an empty shell variable. Go accepts it."""
    other = text.removeprefix("--").partition("=")[0]
    if text.startswith("--") and other in options:
        notice = f"--{other} has no effect, because it is taken as the value of --{name}"
        result.notices.append(notice)
        result.ineffective.append(graded(notice, other))


def _positional(word: str, previous: RawValue | None) -> str:
    """Return etcd's error for a positional argument, with the likely cause, such as `--pre-vote false` without `=`."""
    if previous is not None and previous.option.kind.is_bool and word in ("true", "false"):
        return f"'{word}' is not a valid flag, did you mean {previous.source}={word}?"
    cause = next((text for pattern, text in _PASTE_MISTAKES if pattern.match(word)), "")
    return f"'{word}' is not a valid flag{cause}"


#: Common copy-and-paste mistakes in command lines, each with a hint.
_PASTE_MISTAKES: Final = (
    (re.compile(r"\\$"), ": a line continuation must be a single backslash at the very end of the line"),
    (re.compile(r"[A-Z][A-Za-z]+=[^=]*$"), ": it looks like a systemd setting; check for a stray backslash before it"),
    (re.compile("[\u2010-\u2015\u2212]"), ": it starts with a typographic dash; write -- instead"),
)
