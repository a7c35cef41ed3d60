"""The check that a cluster can be freed after its own writes have filled disks of unequal sizes."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Final

import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from tests.campaigns.sim.calls import checked_call
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import World

_VALUE: Final = bytes(40_000)
#: The free space beyond the reserve with which a disk begins. The last is more than a run ever writes.
_MARGINS_BYTES: Final = (500_000, 600_000, 800_000, 50_000_000)
#: Long enough for a link heartbeat, and for the deletion of log segments that ends the first refusals.
_SETTLING_SECONDS: Final = 2.0
_PATIENCE_SECONDS: Final = 60.0
_PAUSE_SECONDS: Final = 0.2


async def fill_and_free(world: World, voters: list[MemberProcess]) -> None:
    """Write until that is refused, free the space as the manual says, and write again. Raises Violation."""
    if world.network.etcd_ids or world.plan.has_autopilot:  # etcd reports no space, and the autopilot changes quorums.
        return
    rng, reserve_bytes = world.fork("full disks"), world.plan.reserve_bytes
    world.trace.note("fault", "disks of unequal sizes")
    world.oracle.has_had_full_disk = True
    quorum = rng.sample(voters, len(voters) // 2 + 1)
    margins = {one: rng.choice(_MARGINS_BYTES) for one in quorum}
    margins[quorum[0]] = rng.choice(_MARGINS_BYTES[:-1])
    # No deletion frees the newest segments of the log, so they must not be what fills a disk.
    margins = {one: margin_bytes + 3 * world.plan.segment_bytes for one, margin_bytes in margins.items()}
    # The other voters have less, and may fill up completely.
    margins |= {one: rng.choice((0, 100_000 - reserve_bytes)) for one in voters if one not in quorum}
    for process, margin_bytes in margins.items():
        files = process.node.disk.files
        files.capacity_bytes = files.used_bytes + reserve_bytes + margin_bytes
    await trio.sleep(_SETTLING_SECONDS)
    await _succeed(world, quorum[0], "Put", pb.PutRequest(key=b"full/first"), "a quorum with space refuses a write")
    with trio.move_on_after(_PATIENCE_SECONDS) as filling:
        async with trio.open_nursery() as nursery:
            for writer in range(rng.choice((1, 4, 40))):
                nursery.start_soon(_write_until_refused, world, quorum, writer, rng)
    if filling.cancelled_caught:
        raise Violation("full disks neither accept nor refuse writes")
    await _free(world, rng.choice(quorum))
    for process in quorum:
        await _succeed(world, process, "Put", pb.PutRequest(key=b"freed"), "writes do not resume on freed disks")
    for process in voters:
        process.node.disk.files.capacity_bytes = 0


async def _write_until_refused(world: World, quorum: list[MemberProcess], writer: int, rng: Random) -> None:
    process, refused_seconds = rng.choice(quorum), 0.0
    for number in count():
        request = pb.PutRequest(key=b"full/%d/%d" % (writer, number), value=_VALUE)
        result = await checked_call(world.oracle, process, "Put", request)
        for one in quorum:
            files = one.node.disk.files
            if files.capacity_bytes - files.used_bytes < world.plan.reserve_bytes // 2:
                raise Violation(f"writes have taken half of the reserve of {one.node.name}, which a quorum needs")
        refused_seconds = refused_seconds + 1 if result == errors.NO_SPACE else 0.0
        if refused_seconds > _SETTLING_SECONDS:
            return
        await trio.sleep(1 if refused_seconds else 0)


async def _free(world: World, process: MemberProcess) -> None:
    deletion = pb.TxnRequest(success=[{"request_delete_range": {"key": b"full/", "range_end": b"full0"}}])
    await _succeed(world, process, "Txn", deletion, "full disks cannot be freed")
    compaction = pb.CompactionRequest(revision=process.member.store.revision, physical=True)
    await _succeed(world, process, "Compact", compaction, "full disks cannot be compacted")


async def _succeed(world: World, process: MemberProcess, method: str, request: object, failure: str) -> None:
    """Repeat a call until it succeeds. The network still loses messages, and a full leader has to be replaced."""
    result = None
    with trio.move_on_after(_PATIENCE_SECONDS):
        while True:
            result = await checked_call(world.oracle, process, method, request)
            if result == errors.COMPACTED or not (result is None or isinstance(result, RpcError)):
                return
            await trio.sleep(_PAUSE_SECONDS)
    raise Violation(f"{failure}: {method} at {process.node.name} fails with {result}")
