"""Read the commands and flags from the help of etcdctl or etcdutl, and find those that dualmode lacks."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from dualmode.ctl.command_line.commands import Command
from tests.harness.processes import environment

Words = tuple[str, ...]

_FLAG = re.compile(r"^ +(?:-\w, )?--([a-z][a-z0-9-]*)", re.MULTILINE)
_COMMANDS = re.compile(r"(?:Available Commands|COMMANDS):\n((?:[ \t]+\S.*\n)+)")


def commands_and_flags(program: Path, words: Words = ()) -> Iterator[tuple[Words, set[str]]]:
    """Yield the program and then each of its commands, with its own flags and the global ones."""
    command = [program, *words, "--help"]
    help_text = subprocess.run(command, capture_output=True, text=True, env=environment() | {"ETCDCTL_API": "3"}).stdout
    yield words, set(_FLAG.findall(help_text)) - {"help"}
    listed = _COMMANDS.search(help_text)
    for line in listed[1].splitlines() if listed else ():
        name = re.split(r"\t| {2,}", line.strip())[0]  # etcdctl's top-level help lists names such as "lease grant"
        if name != "help":
            yield from commands_and_flags(program, (*words, *name.split()))


def missing_commands_and_flags(
    root: Command, program: Path, newer_flags: Mapping[Words, set[str]] | None = None
) -> list[str]:
    """Return the commands and flags that `program` has and `root` lacks. `newer_flags` adds those of newer releases."""
    offered = {words: set(flags) for words, flags in commands_and_flags(program)}
    for words, flags in (newer_flags or {}).items():
        offered.setdefault(words, set()).update(flags)
    missing = []
    for words, flags in offered.items():
        command: Command | None = root
        known = {flag.name for flag in root.shared_flags}
        for word in words:
            command = command.commands.get(word) if command else None
            known |= {flag.name for flag in (*command.shared_flags, *command.flags)} if command else set()
        if command is None:
            missing.append(" ".join(words))
            continue
        missing += [f"{' '.join(words)} --{flag}" for flag in sorted(flags - known)]
    return missing
