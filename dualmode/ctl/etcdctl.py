"""The command tree of `dualmode ctl`, also used when the program is invoked as `etcdctl`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.invocation.global_flags import GLOBAL_FLAGS
from dualmode.runtime.garbage_collection import collector_paused


class LazyCommands(Mapping[str, Command]):
    """Commands by name, each imported on first use so that a single command starts quickly."""

    def __init__(self, locations: dict[str, str]) -> None:
        """Map each command name to its module in `ctl.commands` and its attribute there, such as `keys.PUT`."""
        self._locations = locations

    def __getitem__(self, name: str) -> Command:
        module, attribute = self._locations[name].split(".")
        with collector_paused():
            found: Command = getattr(import_module(f"dualmode.ctl.commands.{module}"), attribute)
        return found

    def __iter__(self) -> Iterator[str]:
        return iter(self._locations)

    def __len__(self) -> int:
        return len(self._locations)


_COMMANDS: Final = {
    "get": "get.GET",
    "put": "keys.PUT",
    "del": "keys.DELETE",
    "txn": "transactions.TXN",
    "watch": "watch.WATCH",
    "compaction": "maintenance.COMPACTION",
    "lease": "leases.LEASE",
    "lock": "lock.LOCK",
    "elect": "elect.ELECT",
    "member": "members.MEMBER",
    "endpoint": "endpoints.ENDPOINT",
    "move-leader": "members.MOVE_LEADER",
    "alarm": "alarms.ALARM",
    "defrag": "maintenance.DEFRAG",
    "downgrade": "maintenance.DOWNGRADE",
    "snapshot": "snapshots.SNAPSHOT",
    "auth": "auth.AUTH",
    "user": "users.USER",
    "role": "roles.ROLE",
    "make-mirror": "make_mirror.MAKE_MIRROR",
    "backup": "backups.BACKUP",
    "check": "checks.CHECK",
    "diagnose": "diagnose.DIAGNOSE",
    "edit": "edit.EDIT",
    "du": "du.DU",
    "changes": "changes.CHANGES",
    "undo": "undo.UNDO",
    "export": "export_keys.EXPORT",
    "import": "import_keys.IMPORT",
    "top": "top.TOP",
    "completion": "completion.COMPLETION",
    "options": "options.OPTIONS",
    "version": "version.ETCDCTL_VERSION",
}

CTL: Final = Command(
    "ctl",
    help="""A client for dualmode and etcd clusters, with etcdctl's commands, flags, output and exit codes.

Global flags may appear anywhere. Each has an environment variable, such as ETCDCTL_ENDPOINTS for --endpoints.""",
    examples={
        "put app/colour red": "Write a key to the member on this machine.",
        "get --prefix app/": "Read all keys with a prefix.",
        "watch --prefix app/": "Print their changes until Ctrl-C.",
        "diagnose --endpoints https://m1:2379 --cacert ca.pem --user root": "Find out what is wrong with a cluster.",
    },
    shared_flags=GLOBAL_FLAGS,
    commands=LazyCommands(_COMMANDS),
    unabbreviated=("changes", "diagnose", "undo"),  # In etcdctl, `ch` means `check` and `u` means `user`.
)
