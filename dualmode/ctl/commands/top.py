"""The `top` command: a live table of the members' status."""

from __future__ import annotations

import os
import sys
import termios
import tty
from collections.abc import Sequence
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Final

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag
from dualmode.ctl.diagnosis.queries import dualmode_release
from dualmode.ctl.errors import Exit, server_reason
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.output.go_strings import format_size

#: Escape sequences that enter and leave the alternate screen, hiding the cursor meanwhile.
_ENTER_SCREEN: Final = "\x1b[?1049h\x1b[?25l"
_LEAVE_SCREEN: Final = "\x1b[?25h\x1b[?1049l"
_CURSOR_HOME: Final = "\x1b[H"
_CLEAR_LINE: Final = "\x1b[K"
_CLEAR_BELOW: Final = "\x1b[J"

_COLUMNS: Final = ("ENDPOINT", "NAME", "ROLE", "VERSION", "DB SIZE", "IN USE", "REVISION", "CHANGES/S", "BEHIND")
_NUMBERS: Final = _COLUMNS[4:]
#: Columns to drop on a narrow terminal, in this order.
_DROP_ORDER: Final = ("IN USE", "VERSION", "DB SIZE", "NAME", "CHANGES/S", "REVISION")
#: The width used if the output is not a terminal.
_UNLIMITED_WIDTH: Final = 1000
#: A lower limit, because each refresh queries every member.
_MIN_INTERVAL_SECONDS: Final = 0.1
#: A member that takes longer to report its status is shown as failed.
_STATUS_TIMEOUT_SECONDS: Final = 1.0


class Screen:
    """A context manager that takes over the terminal and reads key presses without echo."""

    def __init__(self) -> None:
        self._keys = sys.stdin.fileno() if sys.stdin is not None and sys.stdin.isatty() else None
        self._saved_mode: list[Any] = []

    def __enter__(self) -> Screen:
        if self._keys is not None:
            self._saved_mode = termios.tcgetattr(self._keys)
            tty.setcbreak(self._keys)
        self._write(_ENTER_SCREEN)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._write(_LEAVE_SCREEN)
        if self._keys is not None:
            termios.tcsetattr(self._keys, termios.TCSADRAIN, self._saved_mode)

    @property
    def columns(self) -> int:
        """The current width of the terminal."""
        return os.get_terminal_size(sys.stdout.fileno()).columns or 80

    def show(self, lines: Sequence[str]) -> None:
        """Replace the screen's contents with `lines`."""
        self._write(_CURSOR_HOME + "\n".join(line + _CLEAR_LINE for line in lines) + _CLEAR_BELOW)

    async def wait_for_quit(self, seconds: float) -> bool:
        """Wait up to `seconds` and return whether the user pressed q or input was closed."""
        with trio.move_on_after(seconds):
            while self._keys is not None:
                await trio.lowlevel.wait_readable(self._keys)
                if b"q" in (pressed := os.read(self._keys, 64)) or not pressed:
                    return True
            await trio.sleep_forever()
        return False

    def _write(self, text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()


@dataclass(slots=True)
class TopState:
    """The members' names, and each endpoint's last revision with its time, from which the write rate is computed."""

    names: dict[int, str] = field(default_factory=dict)
    revisions: dict[str, tuple[float, int]] = field(default_factory=dict)


def rows(responses: dict[str, pb.StatusResponse | str], state: TopState, now: float) -> list[tuple[str, ...]]:
    """Return a table row for each endpoint's status or error message. The last cell holds any errors."""
    newest = max((status.raftIndex for status in responses.values() if not isinstance(status, str)), default=0)
    table_rows = []
    for endpoint, status in responses.items():
        if isinstance(status, str):
            table_rows.append((endpoint, *[""] * (len(_COLUMNS) - 1), status))
            continue
        member = status.header.member_id
        role = "leader" if status.leader == member else "learner" if status.isLearner else "follower"
        before, revision = state.revisions.get(endpoint, (now, status.header.revision))
        rate = (status.header.revision - revision) / (now - before) if now > before else 0.0
        state.revisions[endpoint] = (now, status.header.revision)
        sizes = (format_size(status.dbSize), format_size(status.dbSizeInUse))
        counts = (str(status.header.revision), f"{rate:.0f}", str(newest - status.raftAppliedIndex))
        name = state.names.get(member, f"{member:x}")
        table_rows.append((endpoint, name, role, status.version, *sizes, *counts, ", ".join(status.errors)))
    return table_rows


def format_table(table_rows: Sequence[tuple[str, ...]], width: int) -> list[str]:
    """Format the rows as a table, dropping columns to fit `width`, followed by a line for each endpoint's errors."""
    widths = {name: max(map(len, cells)) for name, *cells in zip(_COLUMNS, _COLUMNS, *table_rows, strict=False)}
    for name in _DROP_ORDER:
        if sum(widths.values()) + 2 * len(widths) - 2 > width:
            del widths[name]
    lines = []
    for row in (_COLUMNS, *table_rows):
        cells = zip(_COLUMNS, row, strict=False)
        adjusted = {name: f"{cell:{'>' if name in _NUMBERS else '<'}{widths.get(name, 0)}}" for name, cell in cells}
        lines.append("  ".join(adjusted[name] for name in widths).rstrip())
    return lines + [f"{row[0]}: {row[-1]}" for row in table_rows if row[-1]]


@concurrent_command
async def top(session: ConcurrentSession, words: tuple[str, ...], interval: float) -> int:
    """Refresh the table until the user presses q, or print it once if the output is not a terminal."""
    status_session = ConcurrentSession(session.options.with_changes(command_timeout=_STATUS_TIMEOUT_SECONDS))
    members = await _members(status_session)
    state = TopState({member.ID: member.name for member in members})
    member_urls = [url for member in members for url in member.clientURLs[:1]]
    known = {url for member in members for url in member.clientURLs}
    endpoints = member_urls + [url for url in map(session.url_of, session.endpoints) if url not in known]

    async def refresh(width: int) -> list[str]:
        return format_table(
            rows(each_member_once(await _query_statuses(status_session, endpoints)), state, trio.current_time()), width
        )

    if not sys.stdout.isatty():
        session.write("".join(f"{line}\n" for line in await refresh(_UNLIMITED_WIDTH)).encode())
        return Exit.OK if state.revisions else Exit.ERROR
    with Screen() as screen:
        screen.show(await refresh(screen.columns))
        while not await screen.wait_for_quit(interval):
            screen.show(await refresh(screen.columns))
    return Exit.OK


async def _members(session: ConcurrentSession) -> Sequence[pb.Member]:
    """Return the members, or an empty sequence if they cannot be listed, for example without a leader."""
    members: Sequence[pb.Member] = ()
    try:
        async with session.client() as etcd:
            members = (await etcd.members()).members
    except* CallError:
        pass
    return members


async def _query_statuses(session: ConcurrentSession, endpoints: list[str]) -> dict[str, pb.StatusResponse | str]:
    """Return the status or the error message of each endpoint, queried concurrently."""
    responses: dict[str, pb.StatusResponse | str] = dict.fromkeys(endpoints, "")

    async def query(endpoint: str) -> None:
        try:
            async with session.client(endpoint) as etcd:
                status = responses[endpoint] = await etcd.status()
            # The status has the etcd version that dualmode implements. A space would add a column for scripts.
            release = await dualmode_release(session, session.url_of(endpoint))
            status.version = release.replace(" ", "/") or status.version
        except* CallError as group:
            responses[endpoint] = server_reason(group)

    async with trio.open_nursery() as nursery:
        for endpoint in endpoints:
            nursery.start_soon(query, endpoint)
    return responses


def each_member_once(responses: dict[str, pb.StatusResponse | str]) -> dict[str, pb.StatusResponse | str]:
    """Drop endpoints that lead to a member already listed, such as its other names or a load balancer."""
    members: set[int] = set()
    kept: dict[str, pb.StatusResponse | str] = {}
    for endpoint, status in responses.items():
        if isinstance(status, str):
            kept[endpoint] = status
        elif status.header.member_id not in members:
            members.add(status.header.member_id)
            kept[endpoint] = status
    return kept


def _interval(text: str) -> float:
    seconds = float(text)
    if not seconds >= _MIN_INTERVAL_SECONDS:
        raise ValueError(f"must be at least {_MIN_INTERVAL_SECONDS}")
    return seconds


TOP: Final = Command(
    "top",
    top,
    flags=[Flag("interval", _interval, 1, "Seconds between refreshes, such as 0.5.")],
    help="Show each member's role, size, write rate and lag, live. Press q to quit.",
)
