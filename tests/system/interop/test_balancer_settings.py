"""The settings for HAProxy and nginx in conf/, in front of a member with mutual TLS and authentication."""

import json
import re
import shutil
import ssl
import subprocess
from functools import partial

import httpx
import pytest

from tests.campaigns.comparison.programs import BUILD, PATRONIS, ROOT
from tests.harness.grpc_client import Client, connect, error_of
from tests.harness.processes import ServerProcess, environment, free_port, is_listening
from tests.harness.servers import make_certificates, start_dualmode
from tests.harness.waiting import eventually
from tests.status.browser.screen import Screen, needs_browser, start_browser

pytestmark = [pytest.mark.interop, pytest.mark.slow, pytest.mark.full]

PATRONI_TAKES_THE_LEAD = """
import json, os, sys
from patroni.dcs import get_dcs
dcs = get_dcs(json.loads(sys.argv[1]))
dcs.get_cluster()
os._exit(not dcs.attempt_to_acquire_leader())
"""


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    directory, metrics_port = tmp_path_factory.mktemp("member"), free_port()
    tls = make_certificates(directory / "certs").without_user()
    certs = tls.authority.parent
    shutil.copy(tls.nameless, certs / "proxy.pem")
    shutil.copy(tls.nameless_key, certs / "proxy-key.pem")
    for name in ("server", "proxy"):
        parts = [(certs / f"{name}{suffix}.pem").read_text() for suffix in ("", "-key")]
        (certs / f"{name}-with-key.pem").write_text("".join(parts))
    flags = ("--bcrypt-cost=4", f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}")
    with start_dualmode(directory, tls, flags) as server, connect(server) as client:
        client.UserAdd(name="root", password="secret")
        client.UserGrantRole(user="root", role="root")
        client.AuthEnable()
        server.metrics_port = metrics_port
        yield server


@pytest.fixture(scope="module", params=["haproxy.cfg", "haproxy-tls.cfg", "nginx-tls.conf"])
def balancer(request, member, tmp_path_factory):
    """Run a file of conf/ with only its addresses and paths replaced."""
    directory, port, program = tmp_path_factory.mktemp("balancer"), free_port(), re.split("[-.]", request.param)[0]
    if not shutil.which(program):
        pytest.skip(f"needs Debian's {program}")
    text, path = (ROOT / "conf" / request.param).read_text(), directory / request.param
    for pattern, replacement in {
        r"(bind|listen) :?2379": rf"\1 127.0.0.1:{port}",
        r"10\.0\.0\.\d:2379": member.target,
        r"port 2381": f"port {member.metrics_port}",
        r"dualmode\.example\.com": "localhost",
        r"/etc/dualmode": str(member.tls.authority.parent),
    }.items():
        text = re.sub(pattern, replacement, text)
    command = ["haproxy", "-db", "-n", "100", "-f", str(path)]
    if program == "nginx":
        paths = "".join(f"{use}_temp_path {directory};" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        text = f"daemon off; master_process off; pid {path}.pid; events {{}} http {{ access_log off; {paths}\n{text}}}"
        command = ["nginx", "-e", "stderr", "-c", str(path)]
    path.write_text(text)
    process = ServerProcess(request.param, command, directory, partial(is_listening, port))
    process.target, process.terminates_tls = f"127.0.0.1:{port}", "tls" in request.param
    process.start()
    yield process
    process.stop()


def test_grpc_and_json_watches_receive_a_write(balancer, member):
    with (
        Client(balancer.target, member.tls) as client,
        httpx.Client(verify=member.tls.client_context(), trust_env=False, timeout=30) as http,
    ):
        eventually(lambda: error_of(client.log_in, name="root", password="secret") is None, "a login")
        watch = client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"a"}})
        assert next(watch).created
        request = {"json": {"create_request": {"key": "YQ=="}}, "headers": {"Authorization": client.token}}
        with http.stream("POST", f"https://{balancer.target}/v3/watch", **request) as response:
            lines = response.iter_lines()
            assert json.loads(next(lines))["result"]["created"]
            client.Put(key=b"a", value=b"b")
            assert json.loads(next(lines))["result"]["events"][0]["kv"]["value"] == "Yg=="
        assert next(watch).events[0].kv.value == b"b"


def test_an_anonymous_caller_does_not_get_the_member_list(balancer, member):
    context = ssl.create_default_context(cafile=member.tls.authority)
    url = f"https://{balancer.target}/v3/cluster/member/list"
    post = partial(httpx.post, url, json={}, verify=context, trust_env=False, timeout=30)
    if balancer.terminates_tls:
        assert "user name is empty" in post().text
    else:
        with pytest.raises(httpx.TransportError):
            post()


@needs_browser
@pytest.mark.parametrize("balancer", ["haproxy-tls.cfg", "nginx-tls.conf"], indirect=True)
def test_the_status_page_works_under_the_balancers_name(balancer, tmp_path):
    with start_browser(tmp_path) as driver:
        screen = Screen(driver, tmp_path)
        screen.open(f"https://{balancer.target.replace('127.0.0.1', 'front.test')}")
        screen.wait_for_text("#sign-in", "Password")
        screen.fill("[name=user]", "root")
        screen.fill("[name=password]", "secret")
        screen.press("Sign in")
        screen.wait_for_text("#health", "healthy")
        screen.wait_for_text("#value", "key")


@pytest.mark.parametrize("patroni", PATRONIS)
def test_patroni_takes_the_lead(balancer, member, patroni):
    python, tls = BUILD / patroni / "bin/python", member.tls
    if not python.exists():
        pytest.skip("needs Patroni from `python -m tests.campaigns.comparison.programs`")
    etcd3 = {"hosts": [balancer.target], "use_proxies": True, "protocol": "https", "cacert": str(tls.authority)}
    etcd3 |= {"username": "root", "password": "secret"}
    if not balancer.terminates_tls:
        etcd3 |= {"cert": str(tls.nameless), "key": str(tls.nameless_key)}
    settings = {"scope": f"{patroni}-{balancer.name}", "name": "node", "ttl": 60, "retry_timeout": 30, "etcd3": etcd3}
    command = [python, "-c", PATRONI_TAKES_THE_LEAD, json.dumps(settings)]
    subprocess.run(command, env=environment(), check=True, timeout=60)
