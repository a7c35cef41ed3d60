"""A request is not sent on a connection that the server has closed, even if the event loop has not noticed yet."""

import math

import pytest

import dualmode
from dualmode.client.core import session
from tests.client.programs import on_every_driver


@pytest.mark.slow
@pytest.mark.parametrize("has_unread_event", [False, True])
@on_every_driver
def test_a_write_succeeds_once_after_a_restart_that_blocked_the_loop(run, has_unread_event, monkeypatch):
    monkeypatch.setattr(session, "IDLE_SECONDS", math.inf)  # Otherwise a slow restart would cause a probe.

    async def program(open_client):
        async with open_client(member.url) as client, client.watch("other"):
            await client.get("a")
            if has_unread_event:
                with member.client() as writer, writer.watch("other") as events:
                    writer.put("other", "x")
                    events.next(30)
            member.kill()
            member.start()
            await client.put("a", "b")
            assert (await client.get("a")).version == 1

    with dualmode.Member() as member:
        run(program)
