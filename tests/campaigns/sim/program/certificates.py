"""Client certificates without TLS: the proxy takes the common name of a connection from the host that made it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final
from unittest.mock import patch

from dualmode.config import load
from dualmode.config.resolve import proxy_settings
from dualmode.config.settings import ProxySettings
from dualmode.config.values import Values
from dualmode.edge import handshake
from dualmode.http.routing import PeerIdentity
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import PASSWORD, World

#: The user that each host's certificate names.
_COMMON_NAMES: Final = {"app1": "app", "app2": "limited"}


def common_name(world: World) -> str | None:
    """Return the user as whom the running process reaches the proxy if it sends no token."""
    return _COMMON_NAMES.get(KERNEL.running.process.host.name) if world.plan.has_certificates else None


@contextmanager
def with_certificates(world: World) -> Iterator[None]:
    """Give a proxy that starts in the block `--user-credentials` and its clients certificates, if the plan says so."""
    if not world.plan.has_certificates:
        yield
        return
    file = Path(world.scratch, "credentials")
    file.write_text("".join(f"{user}:{PASSWORD}\n" for user in _COMMON_NAMES.values()))

    def settings(values: Values) -> ProxySettings:
        # The option is refused without TLS, which the simulation does not have.
        return replace(proxy_settings(values), credentials_file=file)

    def identify(address: str, is_tls: bool) -> PeerIdentity:
        host = world.network.hosts.get(address.rpartition(":")[0])
        is_named = host is not None and KERNEL.running.process is world.proxy.process
        return PeerIdentity(address, is_tls, _COMMON_NAMES.get(host.name) if is_named else None)

    with patch.object(load, "proxy_settings", settings), patch.object(handshake, "PeerIdentity", identify):
        yield
