"""Run a real kube-apiserver on loopback."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import httpx

from tests.harness.processes import ServerProcess, free_port
from tests.harness.servers import Certificates

_TIMEOUT_SECONDS: Final = 60.0


def api_server_command(
    program: str, urls: list[str], tls: Certificates, directory: Path, port: int, token: str
) -> list[str]:
    """Return the command of a kube-apiserver on loopback, and write the file that makes `token` an administrator's."""
    tokens = directory / "tokens.csv"
    tokens.write_text(f"{token},admin,admin,system:masters\n")
    return [
        program,
        "--etcd-servers=" + ",".join(urls),
        f"--etcd-cafile={tls.authority}",
        f"--etcd-certfile={tls.client_certificate}",
        f"--etcd-keyfile={tls.client_key}",
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"),
        "--endpoint-reconciler-type=none",  # It refuses a loopback address.
        f"--tls-cert-file={tls.server_certificate}",
        f"--tls-private-key-file={tls.server_key}",
        f"--token-auth-file={tokens}",
        "--service-account-issuer=benchmark",
        f"--service-account-key-file={tls.peer_certificate}",
        f"--service-account-signing-key-file={tls.peer_key}",
        "--service-cluster-ip-range=10.0.0.0/24",
    ]


@contextlib.contextmanager
def api_server(program: str, urls: list[str], tls: Certificates, directory: Path) -> Iterator[httpx.Client]:
    """Run kube-apiserver on loopback with the store at `urls`, and yield an administrator's client."""
    port, token = free_port(), secrets.token_hex()
    command = api_server_command(program, urls, tls, directory, port, token)
    with httpx.Client(
        base_url=f"https://127.0.0.1:{port}",
        verify=tls.client_context(),
        headers={"Authorization": f"Bearer {token}"},
        timeout=_TIMEOUT_SECONDS,
        trust_env=False,
    ) as http:

        def is_ready() -> bool:
            with contextlib.suppress(httpx.TransportError):
                return http.get("/readyz").is_success and http.get("/api/v1/namespaces/kube-public").is_success
            return False

        process = ServerProcess("kube-apiserver", command, directory, is_ready)
        try:
            process.start()
            yield http
        finally:
            process.kill()
