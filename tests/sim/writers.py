"""Clients that write and read a few keys through random members, and record the results."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from tests.judge.operations import Operation, Outcome
from tests.judge.traffic import Keys, Traffic
from tests.sim.history import History
from tests.sim.node import ConnectionLostError, MemberProcess
from tests.sim.world import World

KEYS = tuple(b"k%d" % number for number in range(5))
_ALL = Keys(KEYS, b"k", b"l")
_RANGE_DELETIONS = 0.15
_RESPONSES = {
    pb.PutRequest: ("put", pb.PutResponse),
    pb.DeleteRangeRequest: ("delete_range", pb.DeleteRangeResponse),
    pb.TxnRequest: ("txn", pb.TxnResponse),
    pb.RangeRequest: ("range", pb.RangeResponse),
    pb.CompactionRequest: ("compact", pb.CompactionResponse),
}


async def any_voter(world: World, rng: random.Random) -> MemberProcess:
    """Wait for a running voter and return it."""
    while not (processes := [process for process in world.processes if not process.member.replica.is_learner]):  # noqa: ASYNC110 - the clock is simulated
        await trio.sleep(0.05)
    return rng.choice(processes)


async def send_request(history: History, process: MemberProcess, draw: Callable[[int], Any]) -> Operation:
    """Send the KV request that `draw` creates for the operation's number, and return the recorded operation."""
    operation = history.begin(draw)
    name, response_class = _RESPONSES[type(operation.request)]
    try:
        response = await process.call(getattr(process.member.kv, name), operation.request.SerializeToString())
    except ConnectionLostError:
        history.failed(operation, None)
    except RpcError as error:
        history.failed(operation, error)
    else:
        history.done(operation, response_class.FromString(response))
    return operation


class Writer:
    """A client that makes one request at a time."""

    def __init__(self, world: World, history: History, name: str) -> None:
        self._world = world
        self._history = history
        self._rng = world.fork(name)
        compactions = 0.1 if world.plan.compacts else 0.0
        self._traffic = Traffic(self._rng, _ALL, _ALL, lambda: history.checker.store.revision, 20, compactions)

    def _draw(self, number: int) -> Any:
        """Return the next request. If few keys count as a large deletion, some requests delete all keys."""
        if self._world.plan.large_deletion_keys > len(KEYS) or self._rng.random() >= _RANGE_DELETIONS:
            return self._traffic.draw(number)
        deletion = pb.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=self._rng.random() < 0.5)
        return self._rng.choice((deletion, pb.TxnRequest(success=[pb.RequestOp(request_delete_range=deletion)])))

    async def run(self) -> None:
        """Run until the faults have ended."""
        world, rng = self._world, self._rng
        while not world.is_over.is_set():
            process = await any_voter(world, rng)
            operation = await send_request(self._history, process, self._draw)
            if operation.outcome is Outcome.DONE:
                self._traffic.learn(operation.response)
            await trio.sleep(rng.expovariate(1 / 0.03))
