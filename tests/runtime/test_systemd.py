"""The extension of systemd's start timeout."""

from contextlib import suppress

import trio

from dualmode.runtime import systemd
from tests.harness.notifications import EXTENSION, receiving_notifications


async def test_the_timeout_is_extended_for_as_long_as_any_work_lasts(autojump_clock, nursery, monkeypatch):
    async def next_notifications():
        take()
        await trio.sleep(9)
        return set(take())

    with receiving_notifications(monkeypatch) as take:
        nursery.start_soon(systemd.extend_timeout_during_long_work)
        assert await next_notifications() == set()
        with systemd.long_work():
            assert await next_notifications() == {EXTENSION}
            with suppress(OSError), systemd.long_work():
                raise OSError("the other work failed")
            assert await next_notifications() == {EXTENSION}
        assert await next_notifications() == set()
