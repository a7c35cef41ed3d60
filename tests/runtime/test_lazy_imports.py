"""Importing a large library does not block the event loop."""

from __future__ import annotations

import subprocess
import sys

import pytest

#: Runs in a fresh process, and prints which thread imported the library.
PROGRAM = """
import sys, threading, trio
{setup}

class Finder:
    def find_spec(self, name, path=None, target=None):
        if name == {library!r}:
            print("on the loop" if threading.current_thread() is threading.main_thread() else "in another thread")

sys.meta_path.insert(0, Finder())
assert {library!r} not in sys.modules
for _ in range(2):
    trio.run(use)
assert {library!r} in sys.modules
"""
SCRAPE = """
from dualmode.status.metrics import process_page
async def use():
    assert b"process_cpu_seconds_total" in (await process_page().scrape({})).body
"""
CALL_TO_A_PEER = """
from dualmode.errors import PeerError
from dualmode.peer.client import PeerClient
async def use():
    try:
        await PeerClient(None).version("unix:///dev/null")
    except PeerError:
        pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(("setup", "library"), [(SCRAPE, "prometheus_client"), (CALL_TO_A_PEER, "httpx")])
def test_the_event_loop_runs_during_an_import(setup: str, library: str) -> None:
    """In a fresh process, `setup` first uses the library, and PROGRAM prints which thread imported it."""
    program = PROGRAM.format(setup=setup, library=library)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "in another thread\n"), done.stderr
