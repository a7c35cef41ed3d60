"""The keys under which clients are counted, and exempt clients."""

from __future__ import annotations

import pytest

from dualmode.http.routing import PeerIdentity
from dualmode.throttling.clients import Clients


@pytest.mark.parametrize(
    ("address", "name"),
    [
        ("10.0.0.1:1000", "address 10.0.0.1"),
        ("[::ffff:10.0.0.1]:1000", "address 10.0.0.1"),
        ("[fd00::1]:1000", "address fd00::1"),
        ("@", "the unix socket"),
        ("10.1.2.3:1000", None),
        ("[fe80::1%eth0]:1", "address fe80::1%eth0"),
        ("10.0.0.7:1", None),
    ],
)
def test_a_client_is_keyed_by_its_address_unless_it_is_exempt(address: str, name: str | None) -> None:
    """The key names the client's rate-limit bucket. The arguments of `Clients` are exempt, and get None."""
    clients = Clients(("10.1.0.0/16", "10.0.0.7", "backup"))
    assert clients.address(PeerIdentity(address, is_tls=False)) == name


def test_a_client_is_keyed_by_its_user_unless_it_is_exempt() -> None:
    """The key names the client's rate-limit bucket. The arguments of `Clients` and root are exempt, and get None."""
    clients = Clients(("10.1.0.0/16", "backup"))
    assert [clients.user(name) for name in ("alice", "backup", "root")] == ["user alice", None, None]
