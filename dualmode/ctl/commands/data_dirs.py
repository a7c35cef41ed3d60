"""etcdutl's commands `defrag`, `backup`, `migrate` and `check v2store`, for the data dir of a stopped member."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from dualmode import datadir
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, optional_dir, path, text
from dualmode.ctl.errors import CommandError, bad_arguments
from dualmode.ctl.invocation.data_dirs import DataDirs
from dualmode.ctl.invocation.offline_commands import offline
from dualmode.ctl.output.go_strings import format_size, quoted
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status

_OLDEST_TARGET: Final = (3, 5)


@offline
def defragment_data_dir(data_dirs: DataDirs, data_dir: Path) -> None:
    """Defragment a data directory. The result goes to standard error, because etcdutl prints nothing."""
    before_bytes, after_bytes = data_dirs.defragment(data_dir)
    print_status(f"defragmented {data_dir}: {format_size(before_bytes)} before, {format_size(after_bytes)} now")


@offline
def _copy(
    data_dirs: DataDirs,
    words: tuple[str, ...],
    data_dir: Path,
    backup_dir: Path,
    wal_dir: Path | None,
    backup_wal_dir: Path | None,
    with_v3: bool,
) -> None:
    if not with_v3:
        raise CommandError("--with-v3=false leaves nothing to copy: dualmode stores only v3 data")
    copied = data_dirs.copy_data_dir(data_dir, backup_dir, wal_dir, backup_wal_dir, ProgressPrinter())
    print_status(
        f"copied {data_dir} to {backup_dir} at revision {copied.revision}; {copied.waiting_entries} log entries "
        "will be applied at the first start. The copy is a new single-member cluster"
    )


def copy_command(name: str) -> Command:
    """Return the command that copies a data directory: `backup` in etcdutl, and `backup copy` in dualmode."""
    return Command(
        name,
        _copy,
        flags=[
            path("data-dir", "Data dir of the stopped member.", is_required=True),
            path("backup-dir", "Data dir to create.", "output", is_required=True),
            optional_dir("wal-dir", "The member's WAL directory, if it is not in the data dir."),
            optional_dir(
                "backup-wal-dir", "WAL directory to create, if it should not be in the new data dir.", "output"
            ),
            boolean("with-v3", "Accepted for compatibility with etcdutl; must be true.", default=True),
        ],
        help="Copy the data dir of a stopped member. The copy starts as a new single-member cluster.",
    )


@offline
def _check_v2_store(data_dirs: DataDirs, words: tuple[str, ...], data_dir: Path, wal_dir: Path | None) -> None:
    """Report that there is no v2 data, which a dualmode member never has."""
    datadir.check_is_member(datadir.read_listing(data_dir, wal_dir))
    print("No custom content found in v2store.")


@offline
def _migrate(data_dirs: DataDirs, words: tuple[str, ...], data_dir: Path, target_version: str, force: bool) -> None:
    """Validate the arguments and change nothing: the data directory format does not depend on the cluster version."""
    found = re.fullmatch(r"(\d{1,9})\.(\d{1,9})", target_version)
    if found is None:
        raise bad_arguments(f'wrong target version format, expected "X.Y", got {quoted(target_version.encode())}')
    if (int(found[1]), int(found[2])) < _OLDEST_TARGET:
        raise bad_arguments(f'target version "{target_version}" not supported. Minimal "3.5"')
    datadir.check_is_member(datadir.read_listing(data_dir, None))
    print_status(f"{data_dir} needs no migration: it is compatible with etcd {target_version} clients and members")


DEFRAG_DATA_DIR: Final = Command(
    "defrag",
    lambda call, words, data_dir: defragment_data_dir(call, data_dir),
    flags=[path("data-dir", "Data dir of the stopped member.", is_required=True)],
    help="Reclaim unused disk space in the data dir of a stopped member.",
)

MIGRATE: Final = Command(
    "migrate",
    _migrate,
    flags=[
        path("data-dir", "Data dir of the stopped member.", is_required=True),
        text("target-version", "The etcd version to migrate to, such as 3.5.", is_required=True),
        boolean("force", "Accepted for compatibility with etcdutl; has no effect."),
    ],
    help="Accepted for compatibility with etcdutl. A dualmode data dir never needs migrating and is left unchanged.",
)

CHECK_DATA_DIR: Final = Command(
    "check",
    help="Inspect a data dir.",
    commands=[
        Command(
            "v2store",
            _check_v2_store,
            flags=[
                path("data-dir", "Data dir of the stopped member.", is_required=True),
                optional_dir("wal-dir", "The member's WAL directory, if it is not in the data dir."),
            ],
            help="Check for data of etcd's v2 API, which a dualmode member never has.",
        )
    ],
)
