"""An observer reports every leader and every proclaimed value."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

import pytest

import dualmode
from dualmode.client.recipes import observing
from tests.client.programs import OpenClient, on_every_driver
from tests.harness.servers import Server


@on_every_driver
def test_no_proclaimed_value_is_skipped(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client, client.observe("talkative") as leaders:
            for name in ("a", "b"):
                async with client.campaign("talkative", f"{name}0") as leadership:
                    for number in range(1, 4):
                        await leadership.proclaim(f"{name}{number}")
            seen = [(await leaders.next(30)).text for _ in range(8)]
            assert seen == ["a0", "a1", "a2", "a3", "b0", "b1", "b2", "b3"]

    run(program)


@on_every_driver
def test_every_successive_leader_is_reported_even_if_its_lease_is_already_revoked(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            leases = [await client.lease(60).grant() for _ in range(3)]
            for lease in leases:  # a queue of three, as `campaign` would create it
                await client.put(f"line/{lease.id:x}", str(leases.index(lease)), lease=lease)
            async with client.observe("line") as leaders:
                for lease in leases:
                    await lease.revoke()
                assert [(await leaders.next(30)).text for _ in range(3)] == ["0", "1", "2"]

    run(program)


class InterruptionError(Exception):
    """The exception of a simulated signal handler."""


class Interrupting:
    """A trace function that raises at the nth executed line of `observing.py`, since a signal can arrive anywhere."""

    def __init__(self, lines_left: int) -> None:
        self.lines_left = lines_left

    def __call__(self, frame: FrameType, event: str, argument: object) -> Any:
        if frame.f_code.co_filename != observing.__file__:
            return None
        if event == "line":
            self.lines_left -= 1
            if self.lines_left == 0:
                raise InterruptionError
        return self


@pytest.mark.slow
def test_an_exception_from_a_signal_handler_loses_no_leader(etcd: Server) -> None:
    """Run N raises at the Nth executed line of the observer, until a run finishes without being interrupted."""
    with dualmode.Client(etcd.target) as client:
        for number in range(1, 100):
            name = f"interrupted/{number}"
            leases = [client.lease(60, keep_alive=False).grant() for _ in range(3)]
            for lease in leases:
                client.put(f"{name}/{lease.id:x}", str(leases.index(lease)), lease=lease)
            interrupting = Interrupting(number)
            with client.observe(name) as leaders:
                for lease in leases:
                    lease.revoke()
                seen: list[str] = []
                sys.settrace(interrupting)
                while len(seen) < 3:
                    try:
                        seen.append(leaders.next(timeout=10).text)
                    except InterruptionError:
                        sys.settrace(None)
                sys.settrace(None)
            assert seen == ["0", "1", "2"], f"interrupted at line {number}"
            if interrupting.lines_left > 0:
                return
    pytest.fail("every run was interrupted")
