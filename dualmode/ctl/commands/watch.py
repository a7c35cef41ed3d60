"""The `watch` command, which prints events or runs a command for each, failing over between endpoints."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from typing import Any, Final

import trio

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.watching import Responses
from dualmode.client.status import CallError, CompactedError
from dualmode.ctl.command_line.commands import Command, Invocation
from dualmode.ctl.command_line.flags import UsageError, boolean, number
from dualmode.ctl.command_line.words import split
from dualmode.ctl.commands.key_ranges import interval
from dualmode.ctl.errors import CommandError, Exit, bad_arguments, is_login_failure
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.output import keys as output
from dualmode.ctl.output.go_strings import quoted
from dualmode.ctl.terminal import standard_input
from dualmode.errors import Code


class RequestedWatch:
    """One watch: its key range and options, and the command to run for each event."""

    def __init__(self, words: Sequence[str], before_dash: int | None, **flags: Any) -> None:
        """Parse the arguments, or ETCDCTL_WATCH_KEY if it is set. Raises CommandError if they are invalid."""
        self.run: Sequence[str] = () if before_dash is None else words[before_dash:]
        if before_dash is not None and not self.run:
            raise bad_arguments("bad number of arguments (found separator --, but no commands)")
        found = list(words[:before_dash])
        key, range_end = (os.environ.get(f"ETCDCTL_WATCH_{name}", "") for name in ("KEY", "RANGE_END"))
        if key:
            if found:
                raise bad_arguments("bad number of arguments (found conflicting environment key)")
            found = [key, range_end] if range_end else [key]
        if not 1 <= len(found) <= 2:
            raise bad_arguments("bad number of arguments")
        if flags["prefix"] and len(found) > 1:
            raise bad_arguments("`range_end` and `--prefix` are mutually exclusive")
        self.interval = interval(found, flags["prefix"], False)
        self.from_revision: int = flags["rev"]
        self.prev_kv: bool = flags["prev_kv"]
        self._progress_notify: bool = flags["progress_notify"]
        #: The number of progress notifications requested but not yet received.
        self.pending_progress = 0
        #: Set once the watch has started.
        self.responses: Responses | None = None

    async def request_progress(self) -> None:
        """Request a progress notification, if the watch has started."""
        if self.responses is not None:
            self.pending_progress += 1
            await self.responses.request_progress()

    def should_print_progress(self) -> bool:
        """Account for a progress notification and return whether to print it. The client also requests some itself."""
        is_awaited = self.pending_progress > 0
        self.pending_progress -= is_awaited
        return is_awaited or self._progress_notify


@concurrent_command
async def watch(session: ConcurrentSession, words: tuple[str, ...], interactive: bool, **flags: Any) -> None:
    """Print events until interrupted."""
    request = None if interactive else RequestedWatch(words, session.before_dash, **flags)
    async with session.connected() as cluster:
        # As in etcdctl, --command-timeout does not apply to a watch, which waits for a member.
        cluster.timeout = max(cluster.timeout, limits.CONNECT_TIMEOUT_SECONDS)
        if request is None:
            await _run_interactive(session, cluster)
        else:
            await _follow(session, request, cluster)
            raise CommandError("watch is canceled by the server", Exit.INTERRUPTED)


async def _follow(session: ConcurrentSession, request: RequestedWatch, cluster: Cluster) -> None:
    """Print the watch's events until the server cancels it, then report why."""
    try:
        responses = await _start(session, request, cluster)
        while (response := await responses.next()) is not None:
            if response.events:
                session.show(output.format_watch(response, session.options.hex))
                for event in response.events if request.run else ():
                    await trio.to_thread.run_sync(_run, request.run, response, event, abandon_on_cancel=True)
            elif request.should_print_progress():
                session.write(f"progress notify: {response.header.revision}\n".encode())
    except CallError as error:
        if is_login_failure(error):
            raise
        session.warn(f"watch was canceled ({error.message if isinstance(error, CompactedError) else error})")
        if error.response is not None:
            session.show(output.format_watch(error.response, session.options.hex))


async def _start(session: ConcurrentSession, request: RequestedWatch, cluster: Cluster) -> Responses:
    """Start the watch, retrying until a member is available."""
    has_warned = False
    while True:
        request.responses = Responses(cluster, *request.interval, request.from_revision, prev_kv=request.prev_kv)
        try:
            await request.responses.begin()
            return request.responses
        except CallError as error:
            if error.code != Code.UNAVAILABLE:
                raise
            if not has_warned:
                session.warn(f"waiting for a member: {error.message}")
                has_warned = True


def _run(words: Sequence[str], response: pb.WatchResponse, event: mvccpb.Event) -> None:
    """Run the command with the event in its environment. Raises CommandError if it fails."""
    environment = os.environ | {
        "ETCD_WATCH_REVISION": str(response.header.revision),
        "ETCD_WATCH_EVENT_TYPE": f'"{output.event_type(event)}"',
        "ETCD_WATCH_KEY": quoted(event.kv.key),
        "ETCD_WATCH_VALUE": quoted(event.kv.value),
    }
    try:
        code = subprocess.run(words, env=environment, check=False).returncode  # noqa: S603
    except OSError as error:
        raise CommandError(f"cannot run {words[0]}: {error.strerror}") from None
    if code:
        raise CommandError(f"the command {words[0]} exited with status {code}")


async def _run_interactive(session: ConcurrentSession, cluster: Cluster) -> None:
    """Run `watch ...` and `progress` lines from standard input. Raises CommandError at the end of the input."""
    lines = standard_input.unbuffered_lines()
    watches: list[RequestedWatch] = []
    async with trio.open_nursery() as nursery:
        while text := await trio.to_thread.run_sync(next, lines, "", abandon_on_cancel=True):
            try:
                name, *words = split(text) or [""]
                if name == "watch":
                    watches.append(_parse_watch(words))
                    nursery.start_soon(_follow, session, watches[-1], cluster)
                elif name == "progress":
                    for request in watches:
                        await request.request_progress()
                else:
                    session.warn(f"Invalid command {text.rstrip()} (only watch and progress are supported)")
            except (ValueError, UsageError, CommandError) as error:
                session.warn(f"Invalid command {text.rstrip()} ({error})")
        raise CommandError("`watch -i` reached the end of its input", Exit.INVALID_INPUT)


def _parse_watch(words: Sequence[str]) -> RequestedWatch:
    invocation = Invocation("watch", WATCH, words)
    parsed = invocation.flags.parse(words)
    flags = invocation.values(parsed)
    del flags["interactive"]
    return RequestedWatch(parsed.words, parsed.before_dash, **flags)


WATCH: Final = Command(
    "watch",
    watch,
    "KEY [RANGE_END] [-- COMMAND...]",
    help="""Print changes to a key, to the keys from KEY up to but excluding RANGE_END, or to a prefix.

COMMAND is run for each event, with ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY, ETCD_WATCH_VALUE and
ETCD_WATCH_REVISION in its environment. The watch stops if COMMAND fails.""",
    flags=[
        boolean("interactive", "Read `watch KEY` and `progress` commands from standard input.", "i"),
        boolean("prefix", "Select all keys that start with KEY."),
        number("rev", "Revision to start from (default 0, only new changes)."),
        boolean("prev-kv", "Also print each key's previous value."),
        boolean("progress-notify", "Print periodic progress notifications from the server."),
    ],
)
