"""Which unadvertised addresses count as a member's own, so that its member list is followed."""

from __future__ import annotations

import pytest

import dualmode
from dualmode.client.core import discovery
from dualmode.embed.ports import Port
from dualmode.urls import parse_url


@pytest.mark.parametrize(
    ("reached", "client_url", "peer_url", "is_own"),
    [
        ("127.0.0.1:2379", "192.0.2.1:2379", "192.0.2.1:2380", True),  # this machine
        ("192.0.2.3:2379", "192.0.2.2:2379", "192.0.2.3:2380", True),  # the member's peer interface
        ("127.0.0.1:2379", "192.0.2.2:2379", "192.0.2.2:2380", False),  # a local proxy or a forwarded port
        ("127.0.0.1:2379", "192.0.2.2:2379", "127.0.0.1:2380", False),  # the same, with the default peer URL
        ("127.0.0.1:23790", "192.0.2.1:2379", "192.0.2.1:2380", False),  # a proxy next to the member
        ("192.0.2.9:2379", "192.0.2.2:2379", "192.0.2.2:2380", False),  # a load balancer
    ],
)
def test_only_the_client_port_on_the_members_machine_is_its_own(
    reached: str, client_url: str, peer_url: str, is_own: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "_is_local", lambda host: host in ("127.0.0.1", "192.0.2.1"))
    first, *own = (parse_url(f"http://{address}") for address in (reached, client_url, peer_url))
    assert discovery._is_own_address(first, own[:1], own[1:]) == is_own


@pytest.mark.slow
def test_a_member_list_is_followed_from_a_listener_that_is_not_advertised() -> None:
    port = Port()
    local, advertised = (f"http://127.0.0.{host}:{port.number}" for host in (1, 2))
    with (
        dualmode.Member(listen_client_urls=[local, advertised], advertise_client_urls=advertised),
        dualmode.Client(local, timeout=60) as client,
    ):
        assert client.sync_endpoints() == [local, advertised]
    port.release()
