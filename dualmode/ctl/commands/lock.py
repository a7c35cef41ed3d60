"""The `lock` command, which holds a lock until a signal arrives or a subcommand exits."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Sequence
from typing import Final

from dualmode.client.core.cluster import Cluster
from dualmode.client.recipes.acquisition import AsyncHold
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import number
from dualmode.ctl.commands.claims import held, show_until_signal
from dualmode.ctl.commands.key_ranges import as_bytes
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.errors import CommandError, bad_arguments
from dualmode.ctl.invocation.session import Session, command
from dualmode.runtime import platform

_DEFAULT_TTL_SECONDS: Final = 10
#: etcdctl's exit code if the command was killed by a signal.
_KILLED_BY_SIGNAL: Final = 255


@command
async def lock(session: Session, words: tuple[str, ...], ttl: int) -> None:
    if not words:
        raise bad_arguments("lock takes a lock name argument and an optional command to execute")
    async with held(session, as_bytes(words[0]), b"", ttl) as (cluster, claim, signals):
        if not words[1:]:
            await show_until_signal(session, cluster, claim)
            return
        environment = {
            "ETCD_LOCK_KEY": claim.key.decode("utf-8", "surrogateescape"),
            "ETCD_LOCK_REV": str((await range_of(cluster, claim.key)).header.revision),
        }
        signals.ignore()  # The lock is held until the command exits.
        code = _run(session, cluster, claim, words[1:], environment)
    if code < 0:
        raise CommandError(f"signal: {(signal.strsignal(-code) or '').lower()}", _KILLED_BY_SIGNAL)
    if code:
        raise CommandError(f"exit status {code}", code)


def _run(
    session: Session, cluster: Cluster, claim: AsyncHold, words: Sequence[str], environment: dict[str, str]
) -> int:
    """Run the command and return its exit code. It gets SIGTERM if the lock is lost or this process dies."""
    process = _start(words, environment)

    async def terminate_when_lost() -> None:
        if await claim.wait_lost() and process.returncode is None:
            try:
                session.warn("the lock was lost; sending SIGTERM to the command")
            finally:
                process.terminate()

    cluster.link.start(terminate_when_lost)
    return process.wait()


def _start(words: Sequence[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
    """Start the command. Call this on the main thread: Linux sends the parent-death signal when that thread exits."""
    signal_on_parent_death, parent_pid = platform.parent_death_signal(), os.getpid()

    def terminate_with_parent() -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if signal_on_parent_death is not None:
            signal_on_parent_death(signal.SIGTERM)
        if os.getppid() != parent_pid:
            os.kill(os.getpid(), signal.SIGTERM)

    try:
        return subprocess.Popen(words, env=os.environ | environment, preexec_fn=terminate_with_parent)  # noqa: S603
    except OSError as error:
        raise CommandError(f"cannot run {words[0]}: {error.strerror}") from None


LOCK: Final = Command(
    "lock",
    lock,
    "NAME [-- COMMAND...]",
    help="""Acquire the lock NAME and hold it until interrupted, or until COMMAND exits.

COMMAND gets ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment, and its exit code is passed on.
Signals sent to this process do not stop COMMAND. If the lock is lost, COMMAND gets SIGTERM.""",
    flags=[number("ttl", "Seconds after which the lock is released if its holder fails.", _DEFAULT_TTL_SECONDS)],
)
