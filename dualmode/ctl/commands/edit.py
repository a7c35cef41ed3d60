"""The `edit` command, which opens a value in an editor and saves it unless the key changed meanwhile."""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.commands.key_ranges import as_bytes
from dualmode.ctl.errors import CommandError, check_count
from dualmode.ctl.invocation.session import Session, command

_MOD_REVISION: Final = 2  # a value of `Compare.CompareTarget`


@command
async def edit(session: Session, words: tuple[str, ...]) -> None:
    """Edit a key's value. If the result cannot be saved, it is kept in a temporary file."""
    check_count(words, 1, "edit takes exactly one key argument")
    key = as_bytes(words[0])
    async with session.client() as etcd:
        found = (await etcd.range(key)).kvs
        before, revision = (found[0].value, found[0].mod_revision) if found else (b"", 0)
        file = _file_with(before, Path(words[0]).suffix)
        _run_editor(file)
        after = _without_added_newline(before, file.read_bytes())
        if after == before:
            file.unlink()
            session.warn("Nothing was changed.")
            return
        unchanged = pb.Compare(key=key, target=_MOD_REVISION, mod_revision=revision)
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=after, ignore_lease=bool(found)))
        try:
            is_written = (await etcd.txn([unchanged], [put], [])).succeeded
        except Exception:
            session.warn(f"Your text is in {file}.")
            raise
    if not is_written:
        raise CommandError(
            f"{words[0]} was modified while you were editing it and was not saved. Your text is in {file}"
        )
    file.unlink()
    session.write(b"OK\n")


def _without_added_newline(before: bytes, after: bytes) -> bytes:
    """Remove the trailing newline that editors add, unless the original value had one."""
    if before.endswith(b"\n"):
        return after
    return after.removesuffix(b"\n").removesuffix(b"\r") if after.endswith(b"\r\n") else after.removesuffix(b"\n")


def _file_with(value: bytes, suffix: str) -> Path:
    """Write `value` to a temporary file whose suffix lets the editor recognise the format."""
    number, name = tempfile.mkstemp(prefix="dualmode-", suffix=suffix)
    with open(number, "wb") as file:
        file.write(value)
    return Path(name)


def _run_editor(file: Path) -> None:
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    try:
        code = subprocess.run([*shlex.split(editor), str(file)], check=False).returncode  # noqa: S603
    except OSError as error:
        file.unlink()
        raise CommandError(f"cannot run {editor}: {error.strerror} (set EDITOR to choose an editor)") from None
    if code:
        raise CommandError(f"{editor} exited with status {code}; nothing was written. Your text is in {file}")


EDIT: Final = Command(
    "edit",
    edit,
    "KEY",
    flags=[],
    help="Edit the value of KEY in $VISUAL or $EDITOR, and save it only if the key has not changed meanwhile.",
)
