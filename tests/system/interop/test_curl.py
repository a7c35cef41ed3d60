"""The JSON gateway, called with curl over HTTP/1.1 and HTTP/2 with and without TLS, compared with etcd's."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.harness.curl import PROGRAM, PROTOCOLS, curl, curl_lines
from tests.harness.grpc_client import connect, reset_servers
from tests.harness.json_client import b64
from tests.harness.server_under_test import IS_DUALMODE, TARGET
from tests.harness.servers import Server, start_dualmode, start_proxy
from tests.system.interop.server_pool import ServerPool

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(PROGRAM is None, reason="curl is not installed"),
]


@pytest.fixture(params=list(PROTOCOLS))
def protocol(request: pytest.FixtureRequest) -> str:
    if TARGET == "etcd" and request.param == "h2c":
        pytest.skip("without TLS, etcd serves only gRPC over HTTP/2")
    return str(request.param)


@pytest.fixture
def servers(server_pool: ServerPool, protocol: str) -> tuple[Server, Server]:
    """(etcd without TLS, the tested server), both empty and at one revision."""
    pair = server_pool.etcd(), server_pool.tested(tls=protocol in ("https/1.1", "h2"))
    with connect(pair[0]) as etcd, connect(pair[1]) as tested:
        reset_servers(etcd, tested)
    return pair


KEY, END = b64("a"), b64("z")
PUT = {"key": KEY, "value": b64("1")}
CALLS: list[tuple[str, Any]] = [
    ("/v3/kv/put", PUT),
    ("/v3/kv/put", {**PUT, "prev_kv": True}),
    ("/v3/kv/put", {"key": b64("b"), "value": "/+8="}),
    ("/v3/kv/range", {"key": KEY}),
    ("/v3/kv/range", {"key": KEY, "rangeEnd": END, "limit": "1"}),
    ("/v3/kv/range", {"key": KEY, "range_end": END, "sort_order": "DESCEND", "sort_target": 0, "keys_only": True}),
    ("/v3/kv/range", {"key": KEY, "range_end": END, "count_only": True}),
    ("/v3/kv/range", {"key": b64("none")}),
    ("/v3/kv/range", {"key": KEY, "unknown_field": [1, {"x": None}]}),
    ("/v3/kv/range", {}),
    ("/v3/kv/range", ""),
    ("/v3/kv/range", {"key": KEY, "revision": 1_000_000}),
    ("/v3/kv/range", '{"key": '),
    ("/v3/kv/range", '{"key": 7}'),
    ("/v3/kv/range", "[]"),
    (
        "/v3/kv/txn",
        {
            "compare": [{"target": "VERSION", "key": KEY, "version": "2"}],
            "success": [{"request_put": {"key": KEY, "value": b64("2")}}, {"request_range": {"key": KEY}}],
            "failure": [{"request_delete_range": {"key": KEY}}],
        },
    ),
    ("/v3/kv/txn", {"compare": [{"result": "GREATER", "target": "VALUE", "key": KEY, "value": b64("9")}]}),
    ("/v3/kv/deleterange", {"key": KEY, "prev_kv": True}),
    ("/v3/kv/deleterange", {"key": KEY}),
    ("/v3/kv/compaction", {"revision": "1000000"}),
    ("/v3/lease/grant", {"TTL": 1000, "ID": "77"}),
    ("/v3/lease/grant", {"TTL": 1000, "ID": 77}),
    ("/v3/lease/timetolive", {"ID": "77", "keys": True}),
    ("/v3/kv/lease/timetolive", {"ID": 12345}),
    ("/v3/lease/leases", {}),
    ("/v3/kv/lease/revoke", {"ID": 77}),
    ("/v3/lease/revoke", {"ID": 77}),
]


def comparable(body: Any) -> Any:
    """Drop server-specific fields, and reduce errors to code and text (the 3.5 and 3.6 gateways add other fields)."""
    if "code" in body:
        # Decoder messages differ between gateway versions and between languages.
        is_decoder = body["code"] == 3 and not body["message"].startswith("etcdserver")
        return {"code": body["code"], "message": "(the decoder's)" if is_decoder else body["message"]}
    return {name: value for name, value in body.items() if name not in ("header", "TTL")} | {
        "revision": body["header"]["revision"]
    }


def test_responses_match_etcd(servers: tuple[Server, Server], protocol: str) -> None:
    etcd, tested = servers
    differences = []
    for path, body in CALLS:
        expected, response = curl(etcd, "http/1.1", path, body), curl(tested, protocol, path, body)
        assert response.version == ("2" if protocol in ("h2c", "h2") else "1.1")
        assert response.headers["content-type"] == "application/json"
        left, right = ((reply.status, comparable(reply.json())) for reply in (expected, response))
        if left != right:
            differences.append(f"POST {path} {body}\n  etcd: {left}\n  tested: {right}")
    if differences:
        pytest.fail("\n".join(differences), pytrace=False)


def test_url_safe_base64_is_accepted(servers: tuple[Server, Server], protocol: str) -> None:
    """etcd 3.6's gateway accepts it; the 3.5 gateway does not."""
    if not IS_DUALMODE:
        pytest.skip("needs the gateway of etcd 3.6")
    _, tested = servers
    assert curl(tested, protocol, "/v3/kv/put", {"key": KEY, "value": "_-8="}).status == 200
    assert curl(tested, protocol, "/v3/kv/range", {"key": KEY}).json()["kvs"][0]["value"] == "/+8="


def test_a_watch_streams_the_same_json_lines_as_etcd(servers: tuple[Server, Server], protocol: str) -> None:
    etcd, tested = servers
    create = {"create_request": {"key": KEY, "range_end": END, "start_revision": "1", "prev_kv": True}}
    for server, server_protocol in ((etcd, "http/1.1"), (tested, protocol)):
        revision = int(curl(server, server_protocol, "/v3/kv/put", PUT).json()["header"]["revision"])
        curl(server, server_protocol, "/v3/kv/deleterange", {"key": KEY})
        create["create_request"]["start_revision"] = str(revision)
    expected, lines = (
        curl_lines(etcd, "http/1.1", "/v3/watch", create, 2),
        curl_lines(tested, protocol, "/v3/watch", create, 2),
    )
    for created, events in (expected, lines):
        assert created["result"].pop("header")
        assert events["result"].pop("header")
    assert lines == expected


def test_unknown_paths_and_wrong_methods_are_refused(servers: tuple[Server, Server], protocol: str) -> None:
    _, tested = servers
    assert curl(tested, protocol, "/v3/kv/nothing", {}).status == 404
    assert curl(tested, protocol, "/nothing").status == 404
    assert curl(tested, protocol, "/v3/kv/range").status in (405, 501)  # GET: the 1.x and the 2.x gateway


def test_the_version_endpoint_matches_etcd(servers: tuple[Server, Server], protocol: str) -> None:
    etcd, tested = servers
    expected, response = curl(etcd, "http/1.1", "/version"), curl(tested, protocol, "/version")
    assert response.status == 200
    assert response.headers["content-type"] == expected.headers["content-type"]
    assert response.json().keys() >= expected.json().keys()


def test_the_health_endpoint_matches_etcd(servers: tuple[Server, Server], protocol: str) -> None:
    etcd, tested = servers
    for query in ("", "?serializable=true", "?exclude=NOSPACE"):
        assert curl(tested, protocol, f"/health{query}").json() == curl(etcd, "http/1.1", f"/health{query}").json()


@pytest.mark.parametrize("path", ["/livez", "/readyz"])
def test_livez_and_readyz_report_their_checks(servers: tuple[Server, Server], protocol: str, path: str) -> None:
    if not IS_DUALMODE:
        pytest.skip("needs etcd 3.5.11; the wheel has 3.5.1")
    _, tested = servers
    assert (curl(tested, protocol, path).status, curl(tested, protocol, path).body) == (200, b"ok\n")
    verbose = curl(tested, protocol, f"{path}?verbose").body.decode().splitlines()
    assert "[+]serializable_read ok" in verbose
    assert verbose[-1] == "ok"
    assert curl(tested, protocol, f"{path}/serializable_read").status == 200
    assert curl(tested, protocol, f"{path}/nothing").status == 404


def test_metrics_are_served_as_text(servers: tuple[Server, Server], protocol: str) -> None:
    _, tested = servers
    response = curl(tested, protocol, "/metrics")
    assert response.status == 200
    assert response.headers["content-type"].startswith("text/plain")
    lines = response.body.decode().splitlines()
    assert "etcd_server_has_leader 1" in lines or "etcd_server_has_leader 1.0" in lines
    assert any(line.startswith("etcd_mvcc_put_total ") for line in lines)


@pytest.mark.slow
def test_with_etcds_default_for_cors_the_headers_match_etcd(
    servers: tuple[Server, Server], protocol: str, tmp_path: Path
) -> None:
    etcd, _ = servers
    names = ("access-control-allow-origin", "access-control-allow-methods", "access-control-allow-headers")
    expected = curl(etcd, "http/1.1", "/version", None, "--header", "Origin: http://example.org").headers
    with start_dualmode(tmp_path, etcd.tls, ("--cors=*",)) as tested:
        response = curl(tested, protocol, "/version", None, "--header", "Origin: http://example.org").headers
    assert [response.get(name) for name in names] == [expected.get(name) for name in names]


@pytest.mark.slow
def test_a_proxy_serves_json_metrics_and_health(server_pool: ServerPool, protocol: str, tmp_path: Path) -> None:
    tls = server_pool.certificates() if protocol in ("https/1.1", "h2") else None
    with start_proxy(tmp_path, server_pool.etcd().url, tls) as proxy:
        put, metrics, health = responses = [
            curl(proxy, protocol, path, body)
            for path, body in (("/v3/kv/put", PUT), ("/metrics", None), ("/health", None))
        ]
    assert {(one.status, one.version) for one in responses} == {(200, "2" if protocol in ("h2c", "h2") else "1.1")}
    assert int(put.json()["header"]["revision"]) > 1
    assert b"# TYPE " in metrics.body
    assert health.json()["health"] == "true"
