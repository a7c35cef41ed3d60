"""The large watch responses that the proxy had begun to pass on when it lost their member."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from dualmode.errors import RpcError
from dualmode.proxy.sharing.upstream_stream import UpstreamStream
from tests.campaigns.sim.trace import Trace


@contextmanager
def noting_interrupted_relays(trace: Trace) -> Iterator[None]:
    """Note each client whose response the loss of a member interrupts during the block."""
    on_loss = UpstreamStream.on_loss

    def note_loss(stream: UpstreamStream, error: RpcError) -> None:
        spooling = stream.watches.spooling
        for _ in spooling.recipients if spooling is not None else ():
            trace.note("interrupted relay", error.message)
        on_loss(stream, error)

    with patch.object(UpstreamStream, "on_loss", note_loss):
        yield


def claim_interrupted_relay(trace: Trace) -> bool:
    """Return whether an interrupted response explains a failed watch stream. Each explains only one."""
    if trace.counts["claimed relay"] == trace.counts["interrupted relay"]:
        return False
    trace.note("claimed relay")
    return True
