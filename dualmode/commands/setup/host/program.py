"""The command line of a host file: `python3 HOST.pyz`."""

from __future__ import annotations

import argparse
import fcntl
import io
import os
import re
import sys
import tempfile
import zipfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from dualmode.commands.setup.host import machine, removal
from dualmode.commands.setup.host.applying import Application, UnfinishedError
from dualmode.commands.setup.host.checking import check_address, check_cluster, check_identity
from dualmode.commands.setup.host.manifest import DEFAULT_BACKUPS, VARIABLES

EXIT_UNFINISHED: Final = 3
_RUNTIME: Final = Path("/run/dualmode-setup")
_BACKGROUND_UNIT: Final = "dualmode-setup.service"
_BACKGROUND_FILE: Final = _RUNTIME / "host.pyz"


def archive(contents: Mapping[str, bytes]) -> bytes:
    """Return a zip file without dates, so that equal contents give equal files."""
    output = io.BytesIO()
    with zipfile.ZipFile(output, "w") as file:
        for name, content in contents.items():
            file.writestr(zipfile.ZipInfo(name), content)
    return output.getvalue()


def unpack(content: bytes) -> dict[str, bytes]:
    """Return the files in a zip file. Raises ValueError if it is damaged."""
    try:
        with zipfile.ZipFile(io.BytesIO(content)) as file:
            return {name: file.read(name) for name in file.namelist()}
    except zipfile.BadZipFile as error:
        raise ValueError(f"the file is damaged; copy it again: {error}") from None


def _seconds(text: str) -> float:
    if not (found := re.fullmatch(r"(\d+)([smh])", text)):
        raise argparse.ArgumentTypeError("use a number and the unit s, m or h, such as 10m")
    return int(found[1]) * {"s": 1.0, "m": 60.0, "h": 3600.0}[found[2]]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description="Make this machine match this host file. It can be interrupted and repeated.",
        epilog="The exit status is 0 if this host needs no further command, 3 if it has stopped waiting, and else 1.",
    )
    parser.add_argument("--dry-run", action="store_true", help="Run the checks, and only list the changes.")
    parser.add_argument("--wait", type=_seconds, default="10m", help="How long to wait for a member (default 10m).")
    parser.add_argument("--from-older-copy", action="store_true", help="Accept a file from a backup of the directory.")
    parser.add_argument(
        removal.UNINSTALL, action="store_true", help="Stop dualmode now, and delete its units and keys."
    )
    parser.add_argument(removal.DELETE_DATA, action="store_true", help="When uninstalling, delete the data too.")
    parser.add_argument(
        removal.DELETE_BACKUPS, action="store_true", help=f"When uninstalling, delete those in {DEFAULT_BACKUPS} too."
    )
    parser.add_argument(
        removal.ACCEPT_OTHER_CLUSTER, action="store_true", help="Uninstall even if this machine is of another cluster."
    )
    parser.add_argument("--in-background", action="store_true", help=argparse.SUPPRESS)
    return parser


def main() -> int:
    """Apply the host file that Python is running, and return the exit status."""
    flags, application = _parser().parse_args(), None
    try:
        if os.geteuid() or not Path("/run/systemd/system").is_dir():
            raise ValueError("run this as root, on a machine with systemd")
        if (flags.delete_data or flags.delete_backups or flags.accept_other_cluster) and not flags.uninstall:
            raise ValueError(f"these flags are for a removal, so also pass {removal.UNINSTALL}")
        os.umask(0o022)  # The member's user must be able to read the program.
        contents = unpack(Path(sys.argv[0]).read_bytes())
        application = Application(contents, flags.wait, flags.in_background)
        _run(application, contents, flags)
    except (UnfinishedError, KeyboardInterrupt) as error:
        reason = f"still waiting for {error}" if str(error) else "interrupted"
        print(f"Unfinished: {reason}. Repeat this command to continue.", file=sys.stderr)
        return EXIT_UNFINISHED
    except (ValueError, OSError) as error:
        print(f"Error: {error}", file=sys.stderr)
        return 1
    finally:
        changes = ", ".join(application.changes if application else ())
        print(f"{'would change' if flags.dry_run else 'changed'}: {changes}" if changes else "unchanged")
    return 0


def _run(application: Application, contents: Mapping[str, bytes], flags: argparse.Namespace) -> None:
    is_dry_run, is_in_background = flags.dry_run, flags.in_background
    _RUNTIME.mkdir(mode=0o700, exist_ok=True)
    if not is_in_background:  # A run in the background is stopped by the next one instead.
        try:
            fcntl.flock(os.open(_RUNTIME, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ValueError("another host file is being applied on this machine; repeat this afterwards") from None
    if flags.uninstall and flags.accept_other_cluster:
        check_address(application.file)  # The other cluster may have another name for this machine.
    else:
        check_cluster(application.file, flags.uninstall)
        check_identity(application.file, flags.from_older_copy, flags.uninstall)
    if flags.uninstall:
        _uninstall(application, contents, flags)
        return
    # A dry run builds on the file system of the real builds, because hardened hosts execute nothing in /var/tmp.
    beside_builds = next(one for one in machine.BUILDS.parents if one.is_dir())
    with tempfile.TemporaryDirectory(dir=_RUNTIME) as scratch, tempfile.TemporaryDirectory(dir=beside_builds) as large:
        application.check(Path(scratch), Path(large, "build") if is_dry_run else None)
    if is_dry_run:
        application.preview()
        return
    if not is_in_background:
        _stop_background_run()
    try:
        application.apply()
    except UnfinishedError as error:
        if is_in_background or not error.wait.needs_other_file:
            raise
        _continue_in_background(contents)
        print(
            f"{application.file.host}: waiting for {error}. Continue with the other hosts; the unit "
            f"{_BACKGROUND_UNIT} finishes here, and `dualmode setup status` shows the result.",
            file=sys.stderr,
        )


def _uninstall(application: Application, contents: Mapping[str, bytes], flags: argparse.Namespace) -> None:
    stored = removal.Removal(application.file, contents.get(VARIABLES.name, b""))
    if not flags.dry_run:
        _stop_background_run()
    application.changes += stored.uninstall(flags.delete_data, flags.delete_backups, flags.dry_run)
    if not flags.dry_run:
        own = f"kept: {Path(sys.argv[0]).resolve()} has this host's keys, until you delete it"
        print(*stored.remaining(), own, sep="\n", file=sys.stderr)


def _stop_background_run() -> None:
    if machine.is_running(machine.unit_state(_BACKGROUND_UNIT)):
        machine.run("sh", "-c", f"systemctl stop {_BACKGROUND_UNIT} || ! systemctl is-active {_BACKGROUND_UNIT}")
    _BACKGROUND_FILE.unlink(missing_ok=True)


def _continue_in_background(contents: Mapping[str, bytes]) -> None:
    file = _BACKGROUND_FILE
    machine.write(file, archive({name: one for name, one in contents.items() if name[:7] != "wheels/"}), 0o600)
    command = [sys.executable, str(file), "--in-background", "--wait=24h"]
    machine.run("systemd-run", "--collect", f"--unit={_BACKGROUND_UNIT}", *command)
