"""The command tree of `dualmode ctl`, also used when the program is invoked as `etcdctl`."""

from __future__ import annotations

from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.global_flags import GLOBAL_FLAGS
from dualmode.ctl.lazy_commands import LazyCommands

_COMMANDS: Final = {
    "get": "getting.GET",
    "put": "keys.PUT",
    "del": "keys.DELETE",
    "txn": "transactions.TXN",
    "watch": "watching.WATCH",
    "compaction": "compacting.COMPACTION",
    "lease": "leases.LEASE",
    "lock": "locking.LOCK",
    "elect": "electing.ELECT",
    "member": "members.MEMBER",
    "endpoint": "endpoints.ENDPOINT",
    "move-leader": "members.MOVE_LEADER",
    "alarm": "alarms.ALARM",
    "defrag": "defragmenting.DEFRAG",
    "downgrade": "downgrading.DOWNGRADE",
    "snapshot": "snapshots.SNAPSHOT",
    "auth": "auth.AUTH",
    "user": "users.USER",
    "role": "roles.ROLE",
    "make-mirror": "mirroring.MAKE_MIRROR",
    "backup": "backups.BACKUP",
    "check": "checks.CHECK",
    "edit": "editing.EDIT",
    "top": "top.TOP",
    "completion": "completion.COMPLETION",
    "version": "version.ETCDCTL_VERSION",
}

CTL: Final = Command(
    "ctl",
    help="""A client for dualmode and etcd clusters, with etcdctl's commands, flags, output and exit codes.

Global flags may appear anywhere. Each has an environment variable, such as ETCDCTL_ENDPOINTS for --endpoints.""",
    shared_flags=GLOBAL_FLAGS,
    commands=LazyCommands(_COMMANDS),
)
