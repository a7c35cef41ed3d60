"""Ctrl-C leaves no key, job or lock behind, wherever it lands in a block, its entry or its exit."""

import gc
import itertools
import sys
from concurrent.futures import Future
from threading import Thread

import pytest

from dualmode.embed.member import wait_until
from tests.client.recipes.lasting import LONG_TTL, jobs, unique


def enter_and_wait(block, point, outcome):
    """Raise KeyboardInterrupt at one of the points where Python runs signal handlers, and report what comes out."""
    points = itertools.count()

    def interrupt(frame, event, argument):
        if event == "call" and frame.f_code is type(block).__exit__.__code__:
            return  # No Python code can handle an interrupt before its own first instruction.
        if event == "c_return" and argument.__name__ == "__enter__":
            return  # Only Python 3.14 runs handlers here, which leaks even its own locks (python/cpython#148874).
        if event in ("call", "c_return") and next(points) == point:
            raise KeyboardInterrupt

    try:
        sys.setprofile(interrupt)
        with block:
            block.wait(0.001)
        sys.setprofile(None)
    except BaseException as error:
        outcome.set_result(type(error))
    else:
        outcome.set_result("swallowed" if next(points) > point else None)


@pytest.mark.slow
# Python warns if the interrupt lands between the creation of a coroutine and its start, which no code can prevent.
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("recipe", ["register", "lead"])
def test_a_block_ends_after_an_interrupt_at_each_point(shared_member, request, recipe):
    gc.disable()  # Python discards a KeyboardInterrupt that lands in a finalizer.
    request.addfinalizer(gc.enable)
    request.addfinalizer(gc.collect)  # The warnings must not reach a later test.
    name, before = unique("service"), jobs()

    def create_block():
        if recipe == "register":
            return client.register(name, "up", ttl=LONG_TTL)
        return client.lead(name, "a", lambda held: held.wait_lost(), ttl=LONG_TTL)

    with shared_member.client() as client:
        with create_block():  # The first use imports modules.
            pass
        for point in itertools.count():
            block, outcome = create_block(), Future()
            Thread(target=enter_and_wait, args=(block, point, outcome), daemon=True).start()
            if outcome.result(timeout=60) is None:
                break
            assert outcome.result() is KeyboardInterrupt, point
            wait_until(lambda: jobs() <= before and not client.count(name), 60, f"nothing is left at point {point}")
    assert point > 30
