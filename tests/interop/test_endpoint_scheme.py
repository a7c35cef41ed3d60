"""For an endpoint without a scheme, `dualmode ctl` chooses TLS from the same flags as etcdctl."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest

from tests.interop.processes import environment
from tests.interop.servers import DUALMODE, ETCDCTL, make_certificates

pytestmark = pytest.mark.interop

HEARD_SECONDS = 20.0
#: The first byte of a ClientHello, and of HTTP/2's preface.
SPEECHES = {b"\x16": "TLS", b"P": "plain"}
FLAGS = {
    "none": (),
    "authority": ("--cacert={tls.authority}",),
    "pair": ("--cert={tls.client_certificate}", "--key={tls.client_key}"),
    "secure": ("--insecure-transport=false",),
    "unverified": ("--insecure-skip-tls-verify=true",),
}


def first_speech(program: tuple[str, ...], words: list[str]) -> str:
    """Return what a program first sends to an endpoint given as `host:port`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HEARD_SECONDS)
        endpoint = f"--endpoints=127.0.0.1:{listener.getsockname()[1]}"
        child = subprocess.Popen(
            [*program, *words, endpoint, f"--command-timeout={HEARD_SECONDS:g}s"],
            env=environment(),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            connection, _ = listener.accept()
            with connection:
                connection.settimeout(HEARD_SECONDS)
                return SPEECHES[connection.recv(1)]
        finally:
            child.kill()
            child.wait()


@pytest.mark.parametrize("command", ["get a", "snapshot save {file}"])
@pytest.mark.parametrize("flags", FLAGS.values(), ids=FLAGS)
def test_tls_selection_matches_etcdctl(flags: tuple[str, ...], command: str, tmp_path: Path) -> None:
    tls = make_certificates(tmp_path / "certificates")
    words = [word.format(file=tmp_path / "saved.db", tls=tls) for word in (*command.split(), *flags)]
    assert first_speech((*DUALMODE, "ctl"), words) == first_speech((str(ETCDCTL),), words)
