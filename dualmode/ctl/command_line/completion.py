"""Shell completion of commands, flags and flag values."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from dualmode.ctl.command_line.commands import Command, Invocation
from dualmode.ctl.command_line.flags import UsageError

#: The candidate that asks the shell to complete file names itself.
FILES = "file"


def format_candidates(root: Command, instruction: str, environ: Mapping[str, str]) -> str:
    """Return the completion candidates in the format that the shell's completion function reads.

    `instruction` names the shell, as in "bash_complete". COMP_WORDS holds the words typed so far, starting with the
    program, and COMP_CWORD the index of the word under the cursor (in fish, the word itself).
    """
    shell = instruction.partition("_")[0]
    typed = environ.get("COMP_WORDS", "").split()
    if shell == "fish":
        under_cursor = environ.get("COMP_CWORD", "")
        words = typed[1 : -1 if under_cursor else None]
    else:
        number = int(environ.get("COMP_CWORD") or 0)
        *words, under_cursor = _rejoined([*typed, ""][: number + 1])[1:] or [""]
    lines = []
    for found, description in candidates(root, words, under_cursor):
        if found == FILES:
            lines.append({"bash": "file,", "zsh": "file\n_\n_", "fish": f"file,{under_cursor}"}[shell])
        elif shell == "zsh":
            lines.append(f"plain\n{found}\n{description or '_'}")
        else:  # bash completes only the part after an equals sign
            shown = found.rpartition("=")[2] if shell == "bash" else found
            lines.append(f"plain,{shown}" + (f"\t{description}" if description and shell == "fish" else ""))
    return "".join(f"{line}\n" for line in lines)


def _rejoined(words: Sequence[str]) -> list[str]:
    """Rejoin the words that bash splits at `=` and `:`, as in --endpoints=HOST:PORT."""
    joined: list[str] = []
    is_open = False
    for word in words:
        is_separator = bool(word) and not word.strip("=:")
        if joined and (is_separator or is_open):
            joined[-1] += word
        else:
            joined.append(word)
        is_open = is_separator
    return joined


def candidates(root: Command, words: Sequence[str], under_cursor: str) -> Iterator[tuple[str, str]]:
    """Yield each completion of `under_cursor` with its description, or FILES for file names."""
    invocation = Invocation("", root, words)
    try:
        invocation.find()
    except UsageError:
        return
    name, equals, value = under_cursor.partition("=")
    previous = words[-1] if words else ""
    if under_cursor.startswith("-") and equals:
        yield from _values(invocation, name, value, f"{name}=")
    elif previous.startswith("-") and previous != "--" and invocation.flags.takes_next_word(previous):
        yield from _values(invocation, previous, under_cursor)
    elif under_cursor.startswith("-"):
        flags = ((f"--{flag.name}", flag.help) for flag in invocation.flags.all if not flag.is_hidden)
        yield from _starting_with(flags, under_cursor)
    elif invocation.command.commands:
        subcommands = (
            (name, command.help.partition("\n")[0])
            for name, command in invocation.command.commands.items()
            if not command.is_hidden
        )
        yield from _starting_with(subcommands, under_cursor)
    else:
        yield FILES, ""


def _values(invocation: Invocation, name: str, value: str, prefix: str = "") -> Iterator[tuple[str, str]]:
    flag = invocation.flags.find(name)
    if flag is None or not flag.choices:
        yield FILES, ""
    else:
        yield from _starting_with(((prefix + choice, "") for choice in flag.choices), prefix + value)


def _starting_with(found: Iterable[tuple[str, str]], text: str) -> Iterator[tuple[str, str]]:
    return (candidate for candidate in found if candidate[0].startswith(text))
