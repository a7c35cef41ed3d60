"""Members with injected bugs that the checker must find. The arguments are `BUG member ...`.

The bugs are patched into the plain modules, because compiled ones cannot be modified.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final

from dualmode.main import console
from dualmode.member.kv import large_responses, service
from dualmode.rpc import timeouts


def late_header() -> None:
    """Make RangeStream report the revision at the end of the list instead of the one that it read."""
    responses: Any = large_responses.LargeResponses
    begin_range = responses._begin_range

    async def begin_with_late_header(self: Any, *args: Any) -> Any:
        response = await begin_range(self, *args)
        records = response.records

        def records_with_late_header() -> Any:
            yield from records()
            response.header_field = self._header_field(self._store.revision)

        response.records = records_with_late_header
        return response

    responses._begin_range = begin_with_late_header
    service.LARGE_MESSAGE_BYTES = 0  # A list that fits in one message is read at one instant.


def early_deadline() -> None:
    """Make calls time out too early after a stall, with the code that clients retry even for writes."""
    deadlines: Any = timeouts.Deadlines
    tick, last_tick = deadlines.tick, 0.0

    def park(self: Any, call: Any, timeout_seconds: float) -> None:
        call.deadline_seconds = last_tick + timeout_seconds
        self._parked.add(call)

    def recording_tick(self: Any, now: float) -> None:
        nonlocal last_tick
        if not last_tick:  # Calls that arrived before the first tick are counted from it.
            for call in self._parked:
                call.deadline_seconds += now
        last_tick = now
        tick(self, now)

    deadlines.park, deadlines.tick = park, recording_tick
    timeouts.READING = _Everything()  # type: ignore[assignment]


class _Everything:
    def __contains__(self, _: object) -> bool:
        return True


BUGS: Final[dict[str, Callable[[], None]]] = {"late-header": late_header, "early-deadline": early_deadline}


if __name__ == "__main__":
    BUGS[sys.argv.pop(1)]()
    console()
