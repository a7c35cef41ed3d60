"""DNS lookups while the name server hangs."""

import socket
import threading

import pytest
import trio
import trio.testing

from dualmode.runtime.name_lookups import CONCURRENT_LOOKUPS, SharedLookups


class NameServer:
    """A replacement for `socket.getaddrinfo` that blocks until `responds` is set."""

    def __init__(self):
        self.responds = threading.Event()
        self.queries = []

    def resolve(self, host, *arguments):
        self.queries.append(host)
        assert self.responds.wait(60)
        if host == b"missing.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [host]


@pytest.fixture
async def server():
    server = NameServer()
    trio.socket.set_custom_hostname_resolver(SharedLookups(server.resolve))
    yield server
    server.responds.set()


async def abandon_lookups(names):
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(trio.socket.getaddrinfo, name, 2380)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()


async def test_repeated_attempts_share_one_lookup_and_leave_threads_for_the_disk(server):
    """DNS hangs while 100 lookups are started and cancelled. They must not occupy trio's shared worker threads."""
    await abandon_lookups(["peer.invalid"] * 100)
    assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0
    server.responds.set()
    assert await trio.socket.getaddrinfo("peer.invalid", 2380) == [b"peer.invalid"]
    assert len(server.queries) <= 2  # The first lookup may have finished before the last attempt began.


async def test_results_and_errors_are_not_cached(server):
    server.responds.set()
    for _ in range(2):
        await trio.socket.getaddrinfo("peer.invalid", 2380)
        with pytest.raises(socket.gaierror, match="not known"):
            await trio.socket.getaddrinfo("missing.invalid", 2380)
    assert len(server.queries) == 4


async def test_the_number_of_lookups_in_flight_is_limited(server):
    """DNS hangs, and `abandon_lookups` starts and cancels lookups, whose threads stay blocked."""
    await abandon_lookups(f"peer{number}.invalid" for number in range(CONCURRENT_LOOKUPS))
    with pytest.raises(socket.gaierror, match="check the name server"):
        await trio.socket.getaddrinfo("another.invalid", 2380)
