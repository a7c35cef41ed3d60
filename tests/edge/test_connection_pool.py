"""Reuse of connections between calls, and their replacement when certificates change."""

import contextlib

import trio

from dualmode.edge.connection_pool import ReloadingPool


class Library:
    """A stand-in for an httpx client."""

    def __init__(self, context):
        self.context = context
        self.is_closed = False

    async def aclose(self):
        await trio.lowlevel.checkpoint()
        self.is_closed = True


async def used(kept, context):
    async with kept.for_call(context) as http:
        return http


async def test_connections_are_reused_while_certificates_are_unchanged():
    kept = ReloadingPool(Library)
    assert kept.context is False
    first = await used(kept, "old")
    assert await used(kept, kept.context) is first
    assert (first.context, first.is_closed) == ("old", False)
    await kept.close()
    assert first.is_closed


async def test_idle_connections_are_closed_when_certificates_change():
    kept = ReloadingPool(Library)
    first = await used(kept, "old")
    second = await used(kept, "new")
    assert (second.context, second.is_closed) == ("new", False)
    assert first.is_closed


async def test_the_last_call_on_an_outdated_pool_closes_it():
    kept = ReloadingPool(Library)
    async with kept.for_call("old") as first:
        async with kept.for_call("old"):
            await used(kept, "new")
        assert not first.is_closed
    assert first.is_closed


async def test_a_cancelled_or_failed_call_also_closes_an_outdated_pool():
    kept = ReloadingPool(Library)
    with trio.CancelScope() as scope:
        async with kept.for_call("old") as first:
            await used(kept, "new")
            scope.cancel()
            await trio.sleep_forever()
    assert first.is_closed
    with contextlib.suppress(OSError):
        async with kept.for_call("new") as second:
            await used(kept, "newest")
            raise OSError
    assert second.is_closed
