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
from tests.sim.node import Life, LostError
from tests.sim.world import World

KEYS = tuple(b"k%d" % number for number in range(5))
_ALL = Keys(KEYS, b"k", b"l")
_RESPONSES = {
    pb.PutRequest: ("put", pb.PutResponse),
    pb.DeleteRangeRequest: ("delete_range", pb.DeleteRangeResponse),
    pb.TxnRequest: ("txn", pb.TxnResponse),
    pb.RangeRequest: ("range", pb.RangeResponse),
    pb.CompactionRequest: ("compact", pb.CompactionResponse),
}


async def any_life(world: World, dice: random.Random) -> Life:
    """Wait for a running voter and return it."""
    while not (lives := [life for life in world.lives if not life.member.replica.is_learner]):  # noqa: ASYNC110 - the clock is simulated
        await trio.sleep(0.05)
    return dice.choice(lives)


async def ask(history: History, life: Life, draw: Callable[[int], Any]) -> Operation:
    """Send the KV request that `draw` creates for the operation's number, and return the recorded operation."""
    operation = history.begin(draw)
    name, response_class = _RESPONSES[type(operation.request)]
    try:
        answer = await life.call(getattr(life.member.kv, name), operation.request.SerializeToString())
    except LostError:
        history.failed(operation, None)
    except RpcError as error:
        history.failed(operation, error)
    else:
        history.done(operation, response_class.FromString(answer))
    return operation


class Writer:
    """A client that makes one request at a time."""

    def __init__(self, world: World, history: History, name: str) -> None:
        self._world = world
        self._history = history
        self._dice = world.fork(name)
        compactions = 0.1 if world.plan.compacts else 0.0
        self._traffic = Traffic(self._dice, _ALL, _ALL, lambda: history.checker.store.revision, 20, compactions)

    async def run(self) -> None:
        """Run until the faults have ended."""
        world, dice = self._world, self._dice
        while not world.is_over.is_set():
            life = await any_life(world, dice)
            operation = await ask(self._history, life, self._traffic.draw)
            if operation.outcome is Outcome.DONE:
                self._traffic.learn(operation.response)
            await trio.sleep(dice.expovariate(1 / 0.03))
