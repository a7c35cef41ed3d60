"""For an endpoint without a scheme, `dualmode ctl` chooses TLS from the same flags as etcdctl."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest

from tests.harness.processes import environment
from tests.harness.servers import DUALMODE, ETCDCTL, make_certificates

pytestmark = pytest.mark.interop

TIMEOUT_SECONDS = 20.0
#: The first byte of a ClientHello, and of HTTP/2's preface.
PROTOCOLS = {b"\x16": "TLS", b"P": "plain"}
FLAGS = {
    "none": (),
    "ca": ("--cacert={tls.authority}",),
    "pair": ("--cert={tls.client_certificate}", "--key={tls.client_key}"),
    "secure": ("--insecure-transport=false",),
    "unverified": ("--insecure-skip-tls-verify=true",),
}


def protocol_used(program: tuple[str, ...], arguments: list[str]) -> str:
    """Return whether a program uses TLS or plaintext for an endpoint given as `host:port`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_SECONDS)
        endpoint = f"--endpoints=127.0.0.1:{listener.getsockname()[1]}"
        child = subprocess.Popen(
            [*program, *arguments, endpoint, f"--command-timeout={TIMEOUT_SECONDS:g}s"],
            env=environment(),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            connection, _ = listener.accept()
            with connection:
                connection.settimeout(TIMEOUT_SECONDS)
                return PROTOCOLS[connection.recv(1)]
        finally:
            child.kill()
            child.wait()


@pytest.mark.parametrize("command", ["get a", "snapshot save {file}"])
@pytest.mark.parametrize("flags", FLAGS.values(), ids=FLAGS)
def test_tls_selection_matches_etcdctl(flags: tuple[str, ...], command: str, tmp_path: Path) -> None:
    """For a `host:port` endpoint without a scheme, the same flags make both programs connect with or without TLS."""
    tls = make_certificates(tmp_path / "certificates")
    arguments = [argument.format(file=tmp_path / "saved.db", tls=tls) for argument in (*command.split(), *flags)]
    assert protocol_used((*DUALMODE, "ctl"), arguments) == protocol_used((str(ETCDCTL),), arguments)
