"""Reuse of connections between calls, and their replacement when certificates change."""

import contextlib

import trio

from dualmode.edge.connection_pool import ReloadingPool


class FakeHttpClient:
    """A stand-in for an httpx client."""

    def __init__(self, context):
        self.context = context
        self.is_closed = False

    async def aclose(self):
        await trio.lowlevel.checkpoint()
        self.is_closed = True


async def client_for_call(pool, context):
    """Make one call with this TLS context and return the HTTP client that it used."""
    async with pool.for_call(context) as http:
        return http


async def test_connections_are_reused_while_certificates_are_unchanged():
    """The pool keeps one HTTP client per TLS context. Strings stand in for contexts, and False means none yet."""
    pool = ReloadingPool(FakeHttpClient)
    assert pool.context is False
    first = await client_for_call(pool, "old")
    assert await client_for_call(pool, pool.context) is first
    assert (first.context, first.is_closed) == ("old", False)
    await pool.close()
    assert first.is_closed


async def test_idle_connections_are_closed_when_certificates_change():
    """The strings stand in for the TLS contexts of two calls, before and after a certificate reload."""
    pool = ReloadingPool(FakeHttpClient)
    first = await client_for_call(pool, "old")
    second = await client_for_call(pool, "new")
    assert (second.context, second.is_closed) == ("new", False)
    assert first.is_closed


async def test_the_last_call_on_an_outdated_pool_closes_it():
    """A call with a new TLS context outdates the old HTTP client, which stays open for its calls in flight."""
    pool = ReloadingPool(FakeHttpClient)
    async with pool.for_call("old") as first:
        async with pool.for_call("old"):
            await client_for_call(pool, "new")
        assert not first.is_closed
    assert first.is_closed


async def test_a_cancelled_or_failed_call_also_closes_an_outdated_pool():
    """A call with a new TLS context outdates the old HTTP client, which is closed however its last call exits."""
    pool = ReloadingPool(FakeHttpClient)
    with trio.CancelScope() as scope:
        async with pool.for_call("old") as first:
            await client_for_call(pool, "new")
            scope.cancel()
            await trio.sleep_forever()
    assert first.is_closed
    with contextlib.suppress(OSError):
        async with pool.for_call("new") as second:
            await client_for_call(pool, "newest")
            raise OSError
    assert second.is_closed
