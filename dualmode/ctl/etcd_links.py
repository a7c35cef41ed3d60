"""`dualmode link-etcd`, which provides the commands `etcd`, `etcdctl` and `etcdutl` as links to this program."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import UsageError, boolean, text

NAMES: Final = ("etcd", "etcdctl", "etcdutl")


def _installed_program() -> Path:
    """Return the `dualmode` command of this installation. Raises ValueError if there is none."""
    for candidate in (Path(sys.argv[0]).resolve(), Path(sys.executable).with_name("dualmode")):
        if candidate.name == "dualmode" and candidate.is_file():
            return candidate.resolve()
    raise ValueError("cannot find the dualmode command to link to; install dualmode with pip")


def _default_directory(program: Path) -> Path:
    """Return the directory of `program`, unless only a link to it is on the PATH, as after `pipx install`."""
    on_path = [Path(entry).absolute() for entry in os.get_exec_path() if entry]
    providing = [one for one in on_path if os.path.realpath(one / program.name) == str(program)]
    return providing[0] if providing and program.parent not in map(Path.resolve, providing) else program.parent


def _link(words: Sequence[str], dir: str, shadow: bool, remove: bool) -> None:  # noqa: A002
    """Create or remove all three links, or change nothing. Raises OSError, ValueError or UsageError."""
    if words:
        raise UsageError(f"link-etcd accepts only flags, got {words[0]}")
    program = _installed_program()
    directory = Path(dir).absolute() if dir else _default_directory(program)
    links = [directory / name for name in NAMES]
    if remove and not dir and directory != program.parent:
        links += [program.parent / name for name in NAMES]  # the PATH may have differed when they were added
    existing = [link for link in links if link.is_symlink() and os.path.realpath(link) == str(program)]
    if remove:
        for link in existing:
            link.unlink()
            print(f"removed {link}")
        return
    missing = [link for link in links if link not in existing]
    for link in missing:
        if os.path.lexists(link):
            raise ValueError(f"{link} already exists, and nothing was changed; choose another directory with --dir")
        other = shutil.which(link.name)
        if other is not None and Path(other).resolve().name != "dualmode" and not shadow:
            raise ValueError(f"{other} is on the PATH, and nothing was changed; pass --shadow to add the links anyway")
    directory.mkdir(parents=True, exist_ok=True)
    for link in missing:
        link.symlink_to(os.path.relpath(program, directory.resolve()))
    for link in links:
        found = shutil.which(link.name)
        is_first = found is not None and Path(found).resolve() == program
        print(f"{link} runs dualmode" + ("" if is_first else f"; put {directory} first on the PATH to use it"))


LINK_ETCD: Final = Command(
    "link-etcd",
    _link,
    help="Provide the commands etcd, etcdctl and etcdutl as links to dualmode. No existing file is replaced.",
    examples={"--dir ~/.local/bin": "Provide them in a directory on your PATH."},
    flags=[
        text("dir", "Directory for the links. The default is that of the dualmode command on the PATH.", ""),
        boolean("shadow", "Add the links even if other programs with these names are on the PATH."),
        boolean("remove", "Remove the links instead."),
    ],
)
