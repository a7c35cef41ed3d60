"""What `setup` asks of a real member."""

import base64
import hashlib
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

import dualmode
from dualmode import loaded
from dualmode.commands.certs import command as certs
from dualmode.commands.setup.host import accounts
from dualmode.commands.setup.host.members import LOADED_PATH, CallError, Port, Response
from dualmode.embed.member import wait_until
from tests.harness.processes import free_port
from tests.harness.servers import DUALMODE

pytestmark = pytest.mark.slow
HOST = "127.0.0.1"


@contextmanager
def running_member():
    with subprocess.Popen([*DUALMODE, "member", "--config-file=member.yml"]) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.parametrize("text", ["not ready", "{not JSON", '{"health": "false"}', '["message"]', "5", ""])
def test_a_response_without_a_json_message_is_summarized_by_its_first_line(text):
    assert Response(503, text).summary == Response(503, f"{text}\n" + "more" * bool(text)).summary == text


def test_a_host_calls_itself_from_the_address_of_its_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certs.main(["create", "--dir=."])
    monkeypatch.setattr(socket, "gethostbyname", lambda _: "127.0.1.1")
    with socket.create_server((HOST, 0)) as server, ThreadPoolExecutor() as pool:
        port = Port(server.getsockname()[1], "ca.pem", "peer.pem", "peer-key.pem", "localhost")
        pool.submit(port.request, "localhost", "/version")
        connection, (source, _) = server.accept()
        connection.close()
    assert source == "127.0.1.1"


def test_a_closed_connection_is_not_blamed_on_tls(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certs.main(["create", "--dir=."])
    with socket.create_server((HOST, 0)) as server, ThreadPoolExecutor() as pool:
        port = Port(server.getsockname()[1], "ca.pem", "client-root.pem", "client-root-key.pem")
        response = pool.submit(port.request, HOST, "/readyz")
        server.accept()[0].close()
        assert ("TLS fails" in response.result().text, "during a restart" in response.result().text) == (False, True)


def test_accounts_are_created_once_and_only_root_reads_what_is_loaded(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certs.main(["create", "--dir=.", "--client-cn=root,anna,bob"])
    certs.main(["revoke", "--dir=.", "client-bob.pem"])
    number = free_port()
    url = f"https://{HOST}:{number}"
    Path("member.yml").write_text(
        f"listen-client-urls: {url}\nadvertise-client-urls: {url}\nlisten-peer-urls: http://{HOST}:{free_port()}\n"
        "client-transport-security: {cert-file: server.pem, key-file: server-key.pem, trusted-ca-file: ca.pem, "
        "crl-file: crl.pem, client-cert-auth: true}"
    )
    digests = {
        name: hashlib.sha256(Path(name).read_bytes()).hexdigest() for name in ("member.yml", "crl.pem", "ca.pem")
    }
    root, anna, bob = (
        Port(number, "ca.pem", f"client-{one}.pem", f"client-{one}-key.pem") for one in ("root", "anna", "bob")
    )
    call = partial(root.call, [HOST])
    assert root.request(HOST, "/readyz").is_silent

    def client(name):
        return dualmode.Client(
            url, ca_file="ca.pem", cert_file=f"client-{name}.pem", key_file=f"client-{name}-key.pem", timeout=3
        )

    def is_connected():
        der = ssl.PEM_cert_to_DER_cert(Path("client-anna.pem").read_text())
        clients = root.request(HOST, LOADED_PATH).json()["clients"]
        return {base64.b64decode(one["certificate"]): one["is_connected"] for one in clients}[der]

    with running_member():
        wait_until(lambda: root.request(HOST, "/readyz").is_ok, 60, "the member is ready")
        for name, prefixes in (("root", {}), ("anna", {"é/": "READWRITE", "shared/": "READ"})):
            steps = accounts.user_steps(call, name, prefixes)
            accounts.run_steps(call, steps[:1])  # It is interrupted, and then runs on two hosts at once.
            accounts.run_steps(call, 2 * accounts.user_steps(call, name, prefixes))
            assert accounts.user_steps(call, name, prefixes) == accounts.user_steps(call, name, {}) == []
        assert [step[0] for step in accounts.user_steps(call, "anna", {"é/": "READ"})] == ["read on é/"]
        assert not accounts.is_auth_enabled(call)
        call("auth/enable")
        with client("anna") as application:
            application.put("é/key", "value")
            for key in ("é0", "shared/key"):
                with pytest.raises(dualmode.EtcdError, match="permission denied"):
                    application.put(key, "value")
            assert is_connected()
        wait_until(lambda: not is_connected(), 60, "the connection is closed")

        files = ("ca.pem", "client-root.pem", "client-root-key.pem")
        tunnelled = Port(free_port(), *files, tunnels=dict.fromkeys(("localhost", "other"), (HOST, number)))
        assert (tunnelled.request("localhost", "/readyz").is_ok, tunnelled.request("other", "/readyz").is_refused) == (
            True,
            True,
        )

        Path("member.yml").write_text("name: edited")
        report = root.request(HOST, loaded.LOADED_PATH).json()
        assert (digests.items() <= report["files"].items(), len(report["revoked_serials"]), report["prefix"]) == (
            True,
            1,
            sys.prefix,
        )
        assert (anna.request(HOST, LOADED_PATH).status, bob.request(HOST, LOADED_PATH).is_refused) == (403, True)
        with pytest.raises(CallError, match=r"^cluster/member/remove on \S+ etcdserver: member not found$"):
            call("cluster/member/remove", ID=1)
        with pytest.raises(CallError, match="permission denied"):
            anna.call([HOST], "auth/user/list")
        with client("bob") as application, pytest.raises(dualmode.EtcdError, match="may be revoked"):
            application.get("key")
