"""Run a member and its load on a mock clock that jumps whenever all tasks are waiting."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import trio
import trio.testing

from dualmode.member.server import MemberServer
from tests.campaigns.soak.load import Load
from tests.campaigns.soak.measure import Sample
from tests.member.harness import running_member

MEASURED_MINUTES: Final = 30
#: A member caches recent changes, key count deltas and keep-alive responses. With the default limits, those caches
#: would keep filling for hours under this load, which would look like a leak.
UNDO_LOG_BYTES: Final = 1 << 18
CACHE_ENTRIES: Final = 256
#: Longer than the TTL of any lease in the load.
IDLE_SECONDS: Final = 1900
#: The clock also jumps while a thread syncs a file, so the timeouts are generous. Log snapshots are frequent, because
#: otherwise the retained log would keep growing all day.
OPTIONS: Final[dict[str, Any]] = {
    "heartbeat_seconds": 10.0,
    "election_seconds": 100.0,
    "fsync": False,
    "snapshot_count": 2000,
    "snapshot_catch_up_entries": 500,
    "auto_compaction_mode": "periodic",
    "auto_compaction_seconds": 3600.0,
}


@dataclass
class Result:
    samples: list[Sample] = field(default_factory=list)
    operations: int = 0
    event_bytes: int = 0


def _shrink_caches(member: MemberServer) -> None:
    memory = member.services.kv._caches
    memory.past.budget_bytes = UNDO_LOG_BYTES
    memory.counts.bounds = replace(memory.counts.bounds, deltas=CACHE_ENTRIES)
    member.services.lease._responses._max_entries = CACHE_ENTRIES


def run(directory: Path, hours: float, seed: int, show: Callable[[Sample], None] = lambda sample: None) -> Result:
    """Run the load for `hours` simulated hours, and take a sample every 30 minutes."""
    result = Result()

    async def soak() -> None:
        async with running_member(directory, **OPTIONS) as member, trio.open_nursery() as nursery:
            _shrink_caches(member)
            load = Load(member, nursery, seed)
            for minute in range(int(hours * 60)):
                await load.run_minute(minute)
                if minute % MEASURED_MINUTES == MEASURED_MINUTES - 1:
                    result.samples.append(Sample.take((minute + 1) / 60, member))
                    show(result.samples[-1])
            result.operations, result.event_bytes = load.operations, load.event_bytes
            nursery.cancel_scope.cancel()

    trio.run(soak, clock=trio.testing.MockClock(autojump_threshold=0))
    return result


def run_with_idle_periods(directory: Path, rounds: int, minutes: int, seed: int) -> Result:
    """Run the load in rounds, and take a sample after each once all clients have left and all leases have expired."""
    result = Result()

    async def soak() -> None:
        async with running_member(directory, **OPTIONS) as member:
            _shrink_caches(member)
            for number in range(rounds):
                async with trio.open_nursery() as nursery:
                    load = Load(member, nursery, seed + number)
                    for minute in range(minutes):
                        await load.run_minute(minute)
                    load.disconnect()
                # Release all that can be released: leases, key history and the log before the last snapshot.
                await trio.sleep(IDLE_SECONDS)
                await load.call("Compact", revision=member.store.revision, physical=True)
                member.compactors.log.shorten()
                await member.compactors.log.wait_until_taken()
                result.operations += load.operations
                result.event_bytes += load.event_bytes
                result.samples.append(Sample.take(number, member))

    trio.run(soak, clock=trio.testing.MockClock(autojump_threshold=0))
    return result
