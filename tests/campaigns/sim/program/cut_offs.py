"""The streams that the proxy has ended because it was cut off, so that their clients can turn to another proxy."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from unittest.mock import patch

import trio

from dualmode.errors import RpcError
from dualmode.proxy.sharing.resumable_call import ResumableCall
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.trace import Trace, Violation

#: The time for which the manual promises that such a stream waits.
_WAIT_SECONDS: Final = 3.0
_MESSAGE: Final = re.compile(r"the endpoint was lost: (no endpoint is available: .*|\S+ does not respond)")


@contextmanager
def checking_cut_offs(trace: Trace) -> Iterator[None]:
    """Note each such stream during the block, and end the run if its member had not been silent for long enough."""
    end_cut_off = ResumableCall._end_cut_off

    def check(call: ResumableCall, reason: str) -> None:
        silent_seconds = trio.current_time() - call.connection.received_at
        # A member that shuts down ends its streams first, and may continue to send other responses.
        if silent_seconds < _WAIT_SECONDS and not call.connection.is_retired_by_server:
            KERNEL.abort(Violation(f"the proxy ended a stream after {silent_seconds:.3f} s of silence: {reason}"))
        trace.note("cut off", reason)
        end_cut_off(call, reason)

    with patch.object(ResumableCall, "_end_cut_off", check):
        yield


def is_cut_off(trace: Trace, error: RpcError) -> bool:
    """Return whether `error` is that of such a stream."""
    return trace.counts["cut off"] > 0 and _MESSAGE.fullmatch(error.message) is not None
