"""Does: `lock`: holds a lock until a signal comes, or as long as a command runs."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Sequence
from typing import Final

import trio

from dualmode.client.recipes.locks import AsyncClaim
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import number
from dualmode.ctl.commands.holding import Signals, held, until_signal
from dualmode.ctl.commands.intervals import as_bytes
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.faults import CommandError, bad_arguments
from dualmode.ctl.output import keys as output
from dualmode.runtime import platform

_DEFAULT_TTL_SECONDS: Final = 10
#: What Go gives for a command that a signal has ended.
_ENDED_BY_SIGNAL: Final = 255


@concurrent_command
async def lock(session: ConcurrentSession, words: tuple[str, ...], ttl: int) -> None:
    if not words:
        raise bad_arguments("lock takes a lock name argument and an optional command to execute")
    code = 0
    async with held(session, as_bytes(words[0]), b"", ttl) as (cluster, turn, signals):
        found = await range_of(cluster, turn.key)
        if words[1:]:
            environment = {
                "ETCD_LOCK_KEY": turn.key.decode("utf-8", "surrogateescape"),
                "ETCD_LOCK_REV": str(found.header.revision),
            }
            code = await _run(session, words[1:], environment, turn, signals)
        else:
            session.show(output.found(found, session.options.hex))
            await until_signal(turn, signals)
    if code < 0:
        raise CommandError(f"signal: {(signal.strsignal(-code) or '').lower()}", _ENDED_BY_SIGNAL)
    if code:
        raise CommandError(f"exit status {code}", code)


async def _run(
    session: ConcurrentSession, words: Sequence[str], environment: dict[str, str], turn: AsyncClaim, signals: Signals
) -> int:
    """The command's exit code. Signals to us do not end it, and so the lock stays where it is; when the lock is lost,
    or we are killed, the command gets SIGTERM."""
    process = _start(words, environment)

    async def pass_over() -> None:
        async for _ in signals:
            pass

    async def tell_when_lost() -> None:
        await turn.wait_lost()
        session.warn("the lock is lost: the command gets SIGTERM")
        process.terminate()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(pass_over)
        nursery.start_soon(tell_when_lost)
        code = await trio.to_thread.run_sync(process.wait)
        nursery.cancel_scope.cancel()
    return code


def _start(words: Sequence[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
    """From the main thread: the kernel takes the end of the thread that has started it for the parent's."""
    signal_on_parent_death, ourselves = platform.parent_death_signal(), os.getpid()

    def die_with_us() -> None:
        if signal_on_parent_death is not None:
            signal_on_parent_death(signal.SIGTERM)
        if os.getppid() != ourselves:
            os.kill(os.getpid(), signal.SIGTERM)

    try:
        return subprocess.Popen(words, env=os.environ | environment, preexec_fn=die_with_us)  # noqa: S603
    except OSError as error:
        raise CommandError(f"cannot run {words[0]}: {error.strerror}") from None


LOCK: Final = Command(
    "lock",
    lock,
    "NAME [-- COMMAND...]",
    help="""Holds the lock NAME until it is interrupted, or as long as COMMAND runs.

COMMAND has ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment; its exit code is ours. Signals to us do not end it. When
the lock is lost it gets SIGTERM.""",
    flags=[number("ttl", "Seconds after which a lost holder is forgotten.", _DEFAULT_TTL_SECONDS)],
)
