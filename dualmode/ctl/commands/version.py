"""The `version` command of etcdctl and etcdutl."""

from __future__ import annotations

from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.invocation.call import Call
from dualmode.version import ETCD_VERSION


def _version_command(program: str) -> Command:
    def print_version(call: Call, words: tuple[str, ...]) -> None:
        print(f"{program} version: {ETCD_VERSION}")
        print(f"API version: {ETCD_VERSION.rpartition('.')[0]}")

    return Command("version", print_version, help="Print the etcd version that this program emulates.")


ETCDCTL_VERSION: Final = _version_command("etcdctl")
ETCDUTL_VERSION: Final = _version_command("etcdutl")
