"""A client that is configured to use a proxy stays behind it when it syncs its endpoints."""

from __future__ import annotations

from pathlib import Path

import pytest

import dualmode
from dualmode.embed.ports import Port
from tests.harness.servers import start_proxy


@pytest.mark.slow
@pytest.mark.parametrize("advertises_loopback", [False, True])
def test_a_namespace_proxy_on_the_members_port_is_not_bypassed(
    advertises_loopback: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Members often advertise `localhost:2379` as well, which on a client's machine may be a proxy."""
    port = Port()
    local, direct = (f"http://127.0.0.{host}:{port.number}" for host in (1, 2))
    advertised = [direct, local] if advertises_loopback else [direct]
    with (
        dualmode.Member(listen_client_urls=direct, advertise_client_urls=advertised),
        start_proxy(tmp_path, direct, flags=("--namespace=app/",), url=local),
        dualmode.Client(local, timeout=60) as client,
    ):
        assert [client.sync_endpoints() for _ in range(2)] == [[local]] * 2
    port.release()
    assert caplog.text.count("ignoring the member list") == 1


@pytest.mark.slow
def test_the_list_of_a_proxy_that_advertises_itself_is_followed(shared_member: dualmode.Member, tmp_path: Path) -> None:
    port = Port()
    local, by_name = port.url(), f"http://localhost:{port.number}"
    with (
        start_proxy(tmp_path, shared_member.url, flags=(f"--advertise-client-url={local}",), url=local),
        dualmode.Client(by_name, timeout=60) as client,
    ):
        assert client.sync_endpoints() == [by_name, local]
    port.release()
