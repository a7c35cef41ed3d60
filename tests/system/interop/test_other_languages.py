"""Clients in Node.js and Rust use a watch, a lease and a lock through a member's restart, over mutual TLS."""

import os
import shutil
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.harness.processes import is_http_ok
from tests.harness.proxy_process import ProxyProcess
from tests.harness.servers import make_certificates, start_dualmode, start_proxy
from tests.harness.waiting import eventually

ROOT = Path(__file__).parents[3]
CLIENTS = ROOT / "build/clients"
SCRIPTS = ROOT / "tests/harness/client_scripts"

pytestmark = [
    pytest.mark.interop,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.skipif(not CLIENTS.exists(), reason="needs the clients from `make other-clients`"),
]


@pytest.fixture
def member(tmp_path):
    with start_dualmode(tmp_path, make_certificates(tmp_path / "certs")) as member:
        yield member


@pytest.fixture(params=["member", "proxy"])
def server(request, member, tmp_path):
    tls, is_direct = member.tls, request.param == "member"
    flags = tls.without_user().client_flags()
    with nullcontext(member) if is_direct else start_proxy(tmp_path, member.url, tls, flags=flags) as server:
        yield server


def run_through_restart(command, member, server):
    """Run a script, which limits its own time, and restart the member when it asks."""
    paths = {"NODE_PATH": str(CLIENTS / "node_modules"), "PYTHONPATH": str(CLIENTS / "python")}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env={"PATH": os.environ["PATH"], **paths}, text=True, **pipes) as script:
        assert script.stdout.readline() == "restart\n"
        member.stop()
        member.start()
        eventually(lambda: is_http_ok("127.0.0.1", server.port, "/health", server.tls.client_context()), "it serves")
        assert script.communicate("\n")[0] == "passed\n"


def test_etcd3_for_node(member, server):
    files = server.tls.authority, server.tls.client_certificate, server.tls.client_key
    command = ["node", SCRIPTS / "with_node_etcd3.js", f"https://localhost:{server.port}", *files]
    run_through_restart(command, member, server)


@pytest.mark.skipif(not shutil.which("haproxy"), reason="needs haproxy")
def test_etcd_client_for_rust(member, server, tmp_path):
    """The binding is built without TLS, so HAProxy adds that, and passes the crate's HTTP/2 on unchanged."""
    tls, pair, config = server.tls, tmp_path / "pair.pem", tmp_path / "haproxy.cfg"
    pair.write_text(tls.client_certificate.read_text() + tls.client_key.read_text())
    upstream = f"server etcd {server.target} ssl ca-file {tls.authority} crt {pair}"
    config.write_text(f'global\n maxconn 100\nlisten tunnel\n mode tcp\n bind "$ADDRESS"\n {upstream}\n')
    with ProxyProcess(["env", "ADDRESS=OWN", "haproxy", "-f", str(config)], tmp_path, "/version") as tunnel:
        command = [sys.executable, SCRIPTS / "with_rust_client.py", f"http://{tunnel.target}"]
        run_through_restart(command, member, server)
