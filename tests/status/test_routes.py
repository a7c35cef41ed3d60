"""The monitoring endpoints, through their HTTP routes."""

from __future__ import annotations

import json

import pytest
import trio
import trio.testing

from dualmode.http.interface import RequestHead
from dualmode.status.health import Versions
from dualmode.status.metrics import MetricsPage
from dualmode.status.routes import StatusRoutes
from tests.rpc.fake_link import FakeLink, RecordedResponse
from tests.status.fake_facts import FakeFacts


async def get(
    path: bytes, method: bytes = b"GET", facts: FakeFacts | None = None, has_body: bool = False
) -> RecordedResponse:
    routes = StatusRoutes(facts or FakeFacts(), MetricsPage(), ["dualmode", "member"]).client()
    head = RequestHead(method, b"http", b"localhost", path, (), b"1.1")
    async with trio.open_nursery() as nursery:
        link = FakeLink(nursery)
        route = routes[path.partition(b"?")[0]]
        if has_body:
            route.refuse_body(link, 1, head, b"")
        else:
            assert route.serve(link, 1, head, b"") is None
    return link.response()


async def test_version_reports_the_server_cluster_and_storage_versions() -> None:
    response = await get(b"/version")
    assert response.field(b"content-type") == b"application/json"
    assert response.body == b'{"etcdserver":"3.6.0","etcdcluster":"3.6.0","storage":"3.6.0","dualmode":"0.1.0"}'


async def test_version_reports_placeholders_until_the_cluster_version_is_decided() -> None:
    facts = FakeFacts()
    facts.versions = Versions("3.6.0", None, None, "0.1.0")
    versions = json.loads((await get(b"/version", facts=facts)).body)
    assert (versions["etcdcluster"], versions["storage"]) == ("not_decided", "unknown")


async def test_health_reflects_the_server_state() -> None:
    facts = FakeFacts()
    facts.alarms = ["NOSPACE"]
    assert (await get(b"/health?exclude=NOSPACE", facts=facts)).field(b":status") == b"200"
    response = await get(b"/health", facts=facts)
    assert response.field(b":status") == b"503"
    assert json.loads(response.body)["reason"] == "ALARM NOSPACE"


@pytest.mark.parametrize("path", [b"/livez", b"/livez/serializable_read", b"/readyz", b"/readyz/data_corruption"])
async def test_liveness_and_readiness_probes_return_ok(path: bytes) -> None:
    response = await get(path)
    assert (response.field(b":status"), response.body) == (b"200", b"ok\n")
    assert response.field(b"content-type") == b"text/plain; charset=utf-8"


@pytest.mark.parametrize("path", [b"/version", b"/health", b"/readyz", b"/debug/vars", b"/metrics"])
async def test_write_methods_are_not_allowed(path: bytes) -> None:
    response = await get(path, b"PUT")
    assert (response.field(b":status"), response.body) == (b"405", b"Method Not Allowed\n")
    assert (response.field(b"allow") or b"").startswith(b"GET")


async def test_metrics_include_the_health_check_counters() -> None:
    response = await get(b"/metrics")
    assert b"\netcd_server_health_success 0\n" in response.body
    assert b'etcd_server_healthcheck{name="serializable_read",type="livez"} 0' in response.body
    assert b'etcd_server_healthchecks_total{name="non_learner",status="error",type="readyz"} 0' in response.body
    head = await get(b"/metrics", b"HEAD")
    assert (head.field(b":status"), len(head.body)) == (b"200", len(response.body)), (
        "the route returns the body, which the HTTP engine omits for HEAD"
    )


async def test_debug_vars_reports_the_program_raft_status_and_descriptor_limit() -> None:
    response = await get(b"/debug/vars")
    assert response.field(b"content-type") == b"application/json; charset=utf-8"
    shown = json.loads(response.body)
    assert shown["cmdline"] == ["dualmode"]
    assert shown["raft.status"] == {"id": 1}
    assert shown["file_descriptor_limit"] > 0


@pytest.mark.parametrize("path", [b"/version", b"/health"])
async def test_a_request_body_is_ignored(path: bytes) -> None:
    assert (await get(path, has_body=True)).field(b":status") == b"200"


def test_metrics_listeners_serve_only_monitoring_endpoints() -> None:
    routes = StatusRoutes(FakeFacts(), MetricsPage(), []).monitoring()
    assert {b"/metrics", b"/health", b"/livez", b"/readyz"} < set(routes)
    assert not {b"/version", b"/debug/vars"} & set(routes)
