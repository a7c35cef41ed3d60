"""A member warns if the certificate of any client would open its peer port."""

import pytest
from structlog.testing import capture_logs

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.edge.flusher import Flusher
from dualmode.main import main
from dualmode.serving import Serving


@pytest.mark.parametrize(
    ("peer_flags", "remedy"),
    [
        ("--peer-trusted-ca-file=a/ca.pem", None),
        ("", "--peer-trusted-ca-file"),
        ("--peer-trusted-ca-file=b/ca.pem", None),
    ],
)
async def test_the_warning_names_the_missing_option(tmp_path, monkeypatch, peer_flags, remedy):
    monkeypatch.chdir(tmp_path)
    for name in "ab":
        main(["certs", "create", "--dir", name], {})
    flags = [f"--{name}-urls=https://127.0.0.1:0" for name in ("listen-client", "advertise-client", "listen-peer")]
    flags += ["--cert-file=a/server.pem", "--key-file=a/server-key.pem", "--trusted-ca-file=a/ca.pem"]
    flags += ["--peer-cert-file=b/peer.pem", "--peer-key-file=b/peer-key.pem", *peer_flags.split()]
    settings = load("member", flags, {}).settings(Mode.MEMBER)
    with capture_logs() as logs:
        Serving(settings.serving, tmp_path, Flusher(), settings.cluster.peer_urls, settings.cluster.peer_tls).abandon()
    warnings = [line["event"] for line in logs if "peer port" in line["event"]]
    assert [remedy in text for text in warnings] == ([True] if remedy else [])
