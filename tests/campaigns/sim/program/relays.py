"""The large watch responses that the proxy had begun to pass on when it lost their member."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from dualmode.errors import RpcError
from dualmode.proxy.sharing.upstream_stream import UpstreamStream
from tests.campaigns.sim.program.history import SETTLING_SECONDS
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import World
from tests.campaigns.sim.trace import Trace


@contextmanager
def noting_interrupted_relays(world: World) -> Iterator[None]:
    """Note each client whose response the loss of a member interrupts during the block, if a fault explains that."""
    on_loss = UpstreamStream.on_loss

    def note_loss(stream: UpstreamStream, error: RpcError) -> None:
        spooling = stream.watches.spooling
        if spooling is not None and not world.is_calm_since(KERNEL.now - SETTLING_SECONDS):
            for _ in spooling.recipients:
                world.trace.note("interrupted relay", error.message)
        on_loss(stream, error)

    with patch.object(UpstreamStream, "on_loss", note_loss):
        yield


def claim_interrupted_relay(trace: Trace) -> bool:
    """Return whether an interrupted response explains a failed watch stream. Each explains only one."""
    if trace.counts["claimed relay"] == trace.counts["interrupted relay"]:
        return False
    trace.note("claimed relay")
    return True
