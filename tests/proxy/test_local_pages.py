"""The HTTP endpoints that a proxy serves itself."""

from pathlib import Path

import httpx
import pytest

from tests.harness.servers import Server, start_proxy
from tests.harness.waiting import eventually


@pytest.mark.slow
@pytest.mark.interop
def test_the_proxy_serves_its_own_health_and_metrics_and_forwards_the_members_metrics(
    tmp_path: Path, etcd: Server
) -> None:
    with start_proxy(tmp_path, etcd.url) as proxy:
        health = httpx.get(f"{proxy.url}/proxy/health")
        assert (health.status_code, health.json()) == (200, {"health": "true", "reason": ""})
        metrics = httpx.get(f"{proxy.url}/proxy/metrics").text
        assert "dualmode_proxy_connected 1\n" in metrics
        assert "etcd_server_has_leader" not in metrics
        assert "etcd_server_has_leader 1\n" in httpx.get(f"{proxy.url}/metrics").text


@pytest.mark.interop
def test_a_proxy_without_a_reachable_endpoint_is_unhealthy(tmp_path: Path) -> None:
    with start_proxy(tmp_path, "http://127.0.0.1:1", probe="/proxy/metrics") as proxy:
        health = httpx.get(f"{proxy.url}/proxy/health")
        assert (health.status_code, health.json()["health"]) == (503, "false")


@pytest.mark.slow
@pytest.mark.interop
def test_the_status_page_lists_the_endpoints(tmp_path: Path, etcd: Server) -> None:
    """The proxy serves the page to browsers. Other clients that request `/` get the member's response."""
    with start_proxy(tmp_path, f"{etcd.url},http://127.0.0.1:1") as proxy:
        page = httpx.get(proxy.url, headers={"accept": "text/html"})
        assert 'data-mode="proxy"' in page.text
        assert httpx.get(proxy.url).status_code == httpx.get(etcd.url).status_code == 404
        endpoints = httpx.get(f"{proxy.url}/proxy/endpoints").json()["endpoints"]
        assert {entry["endpoint"]: entry["up"] for entry in endpoints} == {etcd.url: True, "http://127.0.0.1:1": False}
        assert endpoints[1]["reason"]


@pytest.mark.interop
@pytest.mark.slow
def test_a_proxy_is_unhealthy_while_its_only_endpoint_has_no_leader(tmp_path: Path, cluster: list[Server]) -> None:
    with start_proxy(tmp_path, cluster[0].url, probe="/proxy/health") as proxy:
        for member in cluster[1:]:
            member.kill()
        eventually(lambda: "no leader" in httpx.get(f"{proxy.url}/proxy/health").text, "the lost leader is reported")
        assert httpx.get(f"{proxy.url}/proxy/health").status_code == 503
        cluster[1].start()
        eventually(lambda: httpx.get(f"{proxy.url}/proxy/health").status_code == 200, "the proxy is healthy again")
