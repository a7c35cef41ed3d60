"""Observe which forms of addresses and host names each part of dualmode and of etcd can use.

It runs in a network namespace of its own, which has only the loopback interface and a private hosts file. It prints
the observations as JSON. Each form of a host gets a TLS port that records whether the program that dialled it
sent a request after the handshake.
"""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import trio
import trustme

import dualmode
from tests.edge.certificates import write_pair
from tests.harness.namespaces import require_own_namespaces
from tests.harness.processes import start_program
from tests.harness.servers import DUALMODE, ETCD, ETCDCTL

CERTIFICATE_NAMES = ("*.headless", "*.pods.test", "exact.test", "only-v6.test", "both.test", "127.0.0.1", "::1")
#: Whether the certificate is valid for each host.
HOSTS = {
    "127.0.0.1": True,
    "127.0.0.2": False,
    "[::1]": True,
    "[0:0:0:0:0:0:0:1]": True,
    "[::ffff:127.0.0.1]": True,
    "exact.test": True,
    "EXACT.Test": True,
    "exact.test.": True,
    "other.test": False,
    "only-v6.test": True,
    "both.test": True,
    "m1.headless": True,
    "headless": False,
    "m1.pods.test": True,
    "my_member.pods.test": True,
    "a.m1.pods.test": False,
    "localhost": False,
}
#: Whether a listener on each host accepts connections to 127.0.0.1 and to ::1.
LISTEN_HOSTS = {
    "0.0.0.0": [True, True],
    "[::]": [True, True],
    "127.0.0.1": [True, False],
    "[::1]": [False, True],
    "localhost": [True, False],
}
HOSTS_FILE = """\
127.0.0.1 localhost exact.test exact.test. other.test m1.headless headless both.test
127.0.0.1 m1.pods.test my_member.pods.test a.m1.pods.test
::1 only-v6.test both.test
"""
TIMEOUT_SECONDS = 60

_ports = count(20_000)


class Recorder:
    """One TLS port for each host, and what the first connection to it did."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.urls = {host: f"https://{host}:{next(_ports)}" for host in HOSTS}
        self._context = context
        self._sent_request: dict[str, bool] = {}
        for host, url in self.urls.items():
            address = ("::", int(url.rpartition(":")[2]))
            listener = socket.create_server(address, family=socket.AF_INET6, dualstack_ipv6=True)
            threading.Thread(target=self._serve, args=(host, listener), daemon=True).start()

    def _serve(self, host: str, listener: socket.socket) -> None:
        while True:
            with listener.accept()[0] as connection:
                if not connection.recv(1, socket.MSG_PEEK):
                    continue  # The client preferred another address of the name.
                request = b""
                with suppress(OSError), self._context.wrap_socket(connection, server_side=True) as secured:
                    request = secured.recv(1)
                self._sent_request.setdefault(host, bool(request))

    def results(self) -> dict[str, bool]:
        """Wait until every host has been dialled, and return whether each received a request."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while len(self._sent_request) < len(HOSTS) and time.monotonic() < deadline:
            time.sleep(0.05)
        return dict(self._sent_request)


@contextmanager
def running(*command: object) -> Iterator[None]:
    process = start_program([str(word) for word in command], Path("programs.log"))
    try:
        yield
    finally:
        process.kill()
        process.wait()


def member_flags(client_host: str, client_port: int, peer_url: str) -> list[str]:
    return [
        "--name=m",
        f"--data-dir=data{client_port}",
        f"--listen-client-urls=http://{client_host}:{client_port}",
        f"--advertise-client-urls=http://127.0.0.1:{client_port}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
    ]


def as_peer(program: tuple[object, ...], recorder: Recorder) -> dict[str, bool]:
    own = f"http://127.0.0.1:{next(_ports)}"
    others = ",".join(f"p{number}={url}" for number, url in enumerate(recorder.urls.values()))
    flags = [f"--initial-cluster=m={own},{others}", "--peer-trusted-ca-file=ca.pem"]
    flags += ["--peer-cert-file=server.pem", "--peer-key-file=server-key.pem"]
    with running(*program, *member_flags("127.0.0.1", next(_ports), own), *flags):
        return recorder.results()


def as_proxy(program: tuple[object, ...], recorder: Recorder) -> dict[str, bool]:
    flags = [f"--listen-addr=127.0.0.1:{next(_ports)}", f"--data-dir=proxy{next(_ports)}", "--cacert=ca.pem"]
    flags += ["--cert=server.pem", "--key=server-key.pem"]
    with running(*program, "grpc-proxy", "start", f"--endpoints={','.join(recorder.urls.values())}", *flags):
        return recorder.results()


def as_ctl(program: tuple[object, ...], recorder: Recorder) -> dict[str, bool]:
    with running(*program, f"--endpoints={','.join(recorder.urls.values())}", "--cacert=ca.pem", "endpoint", "health"):
        return recorder.results()


def as_python_client(driver: str, recorder: Recorder) -> dict[str, bool]:
    async def get(url: str) -> None:
        async with dualmode.AsyncClient(url, ca_file="ca.pem", timeout=5) as client:
            await client.get("key")

    def dial(url: str) -> None:
        with suppress(dualmode.EtcdError):
            if driver == "trio":
                trio.run(get, url)
            elif driver == "asyncio":
                asyncio.run(get(url))
            else:
                with dualmode.Client(url, ca_file="ca.pem", timeout=5) as client:
                    client.get("key")

    for url in recorder.urls.values():
        # Not a daemon thread, because the process crashes if one is inside OpenSSL when it exits.
        threading.Thread(target=dial, args=(url,)).start()
    return recorder.results()


def accepts(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port)).close()
    except ConnectionRefusedError:
        return False
    return True


def as_listener(program: tuple[object, ...], host: str) -> list[bool]:
    port, own = next(_ports), f"http://127.0.0.1:{next(_ports)}"
    deadline = time.monotonic() + TIMEOUT_SECONDS
    with running(*program, *member_flags(host, port, own), f"--initial-cluster=m={own}"):
        while not (accepts("127.0.0.1", port) or accepts("::1", port)) and time.monotonic() < deadline:
            time.sleep(0.05)
        return [accepts("127.0.0.1", port), accepts("::1", port)]


def main(etcd: str = str(ETCD), etcdctl: str = str(ETCDCTL)) -> None:
    require_own_namespaces()
    Path("hosts").write_text(HOSTS_FILE)
    subprocess.run(["mount", "--bind", "hosts", "/etc/hosts"], check=True)
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate = ca.issue_cert(*CERTIFICATE_NAMES)
    certificate.configure_cert(context)
    write_pair(certificate, "server.pem", "server-key.pem")
    ca.cert_pem.write_to_path("ca.pem")
    context.set_alpn_protocols(["h2", "http/1.1"])

    dialling, listening = {}, {}
    for name, server, ctl in (("dualmode", DUALMODE, (*DUALMODE, "ctl")), ("etcd", (etcd,), (etcdctl,))):
        dialling[f"{name} peer"] = as_peer(server, Recorder(context))
        dialling[f"{name} proxy"] = as_proxy(server, Recorder(context))
        dialling[f"{name} ctl"] = as_ctl(ctl, Recorder(context))
        listening[name] = {host: as_listener(server, host) for host in LISTEN_HOSTS}
    for driver in ("blocking", "trio", "asyncio"):
        dialling[f"{driver} client"] = as_python_client(driver, Recorder(context))
    print(json.dumps({"dialling": dialling, "listening": listening}))


if __name__ == "__main__":
    main(*sys.argv[1:])
