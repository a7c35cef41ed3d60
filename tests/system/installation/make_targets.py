"""Runs the make targets that start servers."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from dualmode.embed.member import wait_until

ROOT = Path(__file__).parents[3]
TIMEOUT_SECONDS = 600


@contextlib.contextmanager
def making(target, arguments, is_serving, **options):
    """Run a make target that starts servers, from when they serve until the end of the block."""
    with subprocess.Popen(["make", target, f"ARGS={arguments}"], start_new_session=True, **options) as make:
        try:
            wait_until(lambda: make.poll() is not None or is_serving(), TIMEOUT_SECONDS, f"make {target} serves")
            assert make.poll() is None
            yield
        finally:
            if make.poll() is None:
                os.killpg(make.pid, signal.SIGINT)
