"""The record of what a member or a proxy last served with, so that a change that prevents its start can be undone.

The record has the options, the unit and the program. It never has a TLS file, and its options name the present ones.
So an undo brings back no CA and no revoked certificate, however often it is interrupted and whichever file follows.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode.commands.setup.host import machine, rules
from dualmode.commands.setup.host.manifest import CONFIGURATION, MEMBER_UNIT, Manifest

RECORD: Final = CONFIGURATION / ".previous.json"

#: The contents and the mode of each file. A file without contents is absent.
Files = dict[Path, tuple[bytes, int]]


@dataclass(frozen=True)
class Previous:
    """The files and the program to put back."""

    files: Files
    #: None if the present program stays.
    program: Path | None


def remember(files: Files) -> None:
    """Record these files and the installed program."""
    release = ""
    with suppress(OSError, ValueError):  # An upgrade of the system may have removed its Python.
        release = machine.run(machine.PROGRAM, "version").partition("dualmode Version:")[2].strip().partition("\n")[0]
    record = {
        "files": {str(file): (content.hex(), mode) for file, (content, mode) in files.items()},
        "program": str(machine.PROGRAM.readlink()) if machine.PROGRAM.is_symlink() else "",
        "release": release,
    }
    machine.write(RECORD, json.dumps(record).encode(), 0o600)


def forget() -> None:
    """Delete the record."""
    RECORD.unlink(missing_ok=True)


def recall(file: Manifest) -> Previous | None:
    """Return what can be put back after `file` has run, if there is a record."""
    if not (content := machine.read(RECORD)):
        return None
    record = json.loads(content)
    files = {Path(name): (bytes.fromhex(text), mode) for name, (text, mode) in record["files"].items()}
    program = Path(record["program"])
    if rules.can_open_data(record["release"], file) and program.is_file():
        return Previous(files, program)
    del files[machine.UNITS / MEMBER_UNIT]  # It may not fit the program that stays.
    return Previous(files, None)
