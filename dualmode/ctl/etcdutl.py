"""The command tree used when the program is invoked as `etcdutl`: the commands that need no running member."""

from __future__ import annotations

from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import duration
from dualmode.ctl.commands.completion import COMPLETION
from dualmode.ctl.commands.data_dirs import CHECK_DATA_DIR, DEFRAG_DATA_DIR, MIGRATE, copy_command
from dualmode.ctl.commands.snapshots import HASH_KV, RESTORE, STATUS
from dualmode.ctl.commands.version import ETCDUTL_VERSION
from dualmode.ctl.errors import bad_arguments
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.invocation.global_flags import GLOBAL_FLAGS


def _refuse_to_save(call: Call, words: tuple[str, ...]) -> None:
    raise bad_arguments("In order to download snapshot use: `etcdctl snapshot save ...`")


_SAVE: Final = Command("save", _refuse_to_save, help="Not available here; use `etcdctl snapshot save`.", is_hidden=True)

UTL: Final = Command(
    "etcdutl",
    help="Tools for snapshots and the data directories of stopped members, with etcdutl's commands and output.",
    #: All global flags are accepted, but help shows only the relevant ones.
    shared_flags=[
        *(flag if flag.name in ("write-out", "print-as") else flag.hidden() for flag in GLOBAL_FLAGS),
        duration("timeout", "Ignored: a file that is in use is refused immediately."),
    ],
    commands=[
        Command(
            "snapshot",
            help="Inspect and restore snapshot files.",
            commands=[STATUS, RESTORE, _SAVE],
        ),
        *(HASH_KV, DEFRAG_DATA_DIR, copy_command("backup"), CHECK_DATA_DIR, MIGRATE, COMPLETION, ETCDUTL_VERSION),
    ],
)
