"""Clients that change shared keys with `run_transaction`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from tests.campaigns.sim.program.applications.application import Application
from tests.campaigns.sim.trace import Violation

_ACCOUNTS: Final = ("account0", "account1", "account2")


async def count(app: Application) -> None:
    """Increment a counter, whose value must equal its version."""

    async def increment(stm: Any) -> None:
        found = await stm.get("counter")
        if found is not None and int(found.value) != found.version:
            raise Violation(f"an update was lost or repeated: {found}")
        stm.put("counter", str(1 if found is None else int(found.value) + 1))

    await _repeat(app, increment)


async def transfer(app: Application) -> None:
    """Move units between accounts, whose sum must be 0 in every attempt. An empty account is deleted."""

    async def balance_of(stm: Any, name: str) -> int:
        found = await stm.get(name)
        return 0 if found is None else int(found.value)

    async def check_sum(stm: Any) -> None:
        balances, errors = [], []

        async def read(name: str) -> None:
            try:
                await trio.sleep(app.rng.choice((0, 0, 0.02)))
                balances.append(await balance_of(stm, name))
            except Exception as error:  # The recipe must get it without a group.
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for name in _ACCOUNTS:
                nursery.start_soon(read, name)
        if errors:
            raise errors[0]
        if sum(balances):
            raise Violation(f"a transaction saw the balances {balances}")

    async def move(stm: Any) -> None:
        for name, amount in zip(app.rng.sample(_ACCOUNTS, 2), (1, -1), strict=True):
            if balance := await balance_of(stm, name) + amount:
                stm.put(name, str(balance))
            else:
                stm.delete(name)

    async def move_or_check(stm: Any) -> None:
        for step in app.rng.choice(((move,), (check_sum,), (move, check_sum), (check_sum, move))):
            await step(stm)

    await _repeat(app, move_or_check)


async def _repeat(app: Application, function: Callable[[Any], Awaitable[None]]) -> None:
    while True:
        with app.may_fail("a transaction"):
            await app.client.run_transaction(function)
            if app.shared.is_over:
                return
        await app.pause()
