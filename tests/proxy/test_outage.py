"""Calls through a real proxy while its only member restarts."""

import re

import grpc
import httpx
import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from dualmode.proxy.endpoints.waiting_calls import HELD_CALL_BYTES
from tests.harness.grpc_client import Client
from tests.harness.processes import free_port
from tests.harness.servers import make_certificates, start_dualmode, start_proxy
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.full]

PATIENCE_SECONDS = 120


def metric(http, name):
    return float(re.search(rf"^{re.escape(name)} (\S+)", http.get("/proxy/metrics").text, re.MULTILINE)[1])


def wait_for_held_calls(http, count):
    standing = 'dualmode_memory_budget_used_bytes{pool="standing"}'
    eventually(lambda: metric(http, standing) // HELD_CALL_BYTES == count, f"{count} calls are held")


def failure_of(call):
    with pytest.raises(grpc.RpcError) as raised:
        call()
    return raised.value


@pytest.mark.parametrize("kind", ["plain", "namespace", "certificate user"])
def test_calls_wait_for_the_member_unless_they_have_ended_or_check_its_health(kind, tmp_path):
    tls = make_certificates(tmp_path / "certs")
    (tmp_path / "users").write_text("interop-client:secret\n")
    flags = {"namespace": ("--namespace=team/",), "certificate user": (f"--user-credentials={tmp_path}/users",)}
    with (
        start_dualmode(tmp_path, flags=("--bcrypt-cost=4",)) as member,
        start_proxy(tmp_path, member.url, tls, flags=flags.get(kind, ())) as proxy,
        Client(proxy.target, tls, PATIENCE_SECONDS) as client,
        httpx.Client(base_url=proxy.url, verify=tls.client_context(), trust_env=False, timeout=30) as http,
    ):
        if kind == "certificate user":
            with Client(member.target) as direct:
                for name in ("root", "interop-client"):
                    direct.UserAdd(name=name, password="secret")
                    direct.UserGrantRole(user=name, role="root")
                direct.AuthEnable()
        member.stop()
        eventually(lambda: not metric(http, "dualmode_proxy_connected"), "the proxy has lost its member")

        writes = [
            client.begin("Put", pb.PutRequest(key=b"small")),
            client.begin("Put", pb.PutRequest(key=b"large", value=bytes(1_000_000))),
            client.begin("LeaseGrant", pb.LeaseGrantRequest(TTL=60)),
        ]
        watch = client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"small", "start_revision": 1}})
        cancelled = client.begin("Put", pb.PutRequest(key=b"cancelled"))
        wait_for_held_calls(http, 5)
        cancelled.cancel()
        failure_of(lambda: client.call("Put", pb.PutRequest(key=b"expired"), 0.5))
        wait_for_held_calls(http, 4)

        put, as_go = client.channel.unary_unary("/etcdserverpb.KV/Put"), [("client-api-version", "3.6")]
        requests = [pb.PutRequest(key=b"handed back", value=bytes(size)) for size in (1, 1_000_000)]
        for call in [put.future(request.SerializeToString(), 50, as_go) for request in requests]:
            assert failure_of(call.result).details() == "there is no connection available"

        refused = failure_of(client.Status)
        assert (refused.code(), "no endpoint is available" in refused.details()) == (grpc.StatusCode.UNAVAILABLE, True)
        responses = http.get("/health"), http.get("/proxy/health"), http.post("/v3/kv/put", json={"key": "YQ=="})
        assert [response.status_code for response in responses] == [503] * 3

        member.start()
        for write in writes:
            assert write.result().header.revision
        assert next(watch).created
        assert [event.kv.key for event in next(watch).events] == [b"small"]
        assert [(one.key, one.version) for one in client.Range(key=b"a", range_end=b"z").kvs] == [
            (b"large", 1),
            (b"small", 1),
        ]
        wait_for_held_calls(http, 0)
        assert "this is a bug" not in proxy.process.log_path.read_text()


def test_a_shutdown_fails_the_held_calls_with_the_status_that_lets_clients_repeat_a_write(tmp_path):
    with (
        start_proxy(tmp_path, f"http://127.0.0.1:{free_port()}", probe="/proxy/metrics") as proxy,
        Client(proxy.target, None, PATIENCE_SECONDS) as client,
        httpx.Client(base_url=proxy.url, trust_env=False, timeout=30) as http,
    ):
        writes = [client.begin("Put", pb.PutRequest(key=b"a", value=bytes(size))) for size in (1, 1_000_000)]
        wait_for_held_calls(http, 2)
        proxy.stop()
        failures = [failure_of(write.result) for write in writes]
    unsent = grpc.StatusCode.UNAVAILABLE, "there is no connection available"
    assert [(failure.code(), failure.details()) for failure in failures] == [unsent] * 2


def test_the_python_client_moves_a_write_from_a_proxy_that_is_cut_off_to_another(tmp_path):
    with (
        start_dualmode(tmp_path) as member,
        start_proxy(tmp_path, member.url, name="link") as link,
        start_proxy(tmp_path, link.url, name="first") as first,
        start_proxy(tmp_path, member.url, name="second") as second,
        dualmode.Client(first.url, second.url, timeout=50) as client,
        httpx.Client(base_url=first.url, trust_env=False, timeout=30) as http,
    ):
        client.get("key")
        link.kill()
        eventually(lambda: not metric(http, "dualmode_proxy_connected"), "the first proxy is cut off")
        client.put("key", "value")
        with Client(member.target) as direct:
            assert direct.Range(key=b"key").kvs[0].version == 1
