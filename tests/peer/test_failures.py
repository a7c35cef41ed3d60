"""A failed connection is classified alike, whether it was for a stream or for a call."""

import ssl

import pytest
import trio

from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.errors import PeerError
from dualmode.peer.client import PeerClient
from dualmode.peer.dial import Dialer, opened_stream
from dualmode.peer.failures import FailureKind, failure_of
from dualmode.urls import parse_url
from tests.harness.servers import make_certificates


async def open_stream(url, tls):
    async with opened_stream(parse_url(url), tls, "/", [], lambda *task: None, 30, Dialer(30)):
        pass


async def call(url, tls):
    client = PeerClient(tls, 30)
    try:
        await client.version(url)
    finally:
        await client.close()


@pytest.mark.parametrize("connect", [open_stream, call])
@pytest.mark.parametrize(
    ("server", "kind"),
    [("untrusted", FailureKind.TLS), ("plaintext", FailureKind.TLS), ("forwarder", FailureKind.UNKNOWN)],
)
async def test_only_a_running_peer_causes_a_tls_failure(tmp_path, nursery, connect, server, kind):
    files, context = make_certificates(tmp_path / "server"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.server_certificate, files.server_key)

    async def serve(stream):
        try:
            if server == "untrusted":
                await trio.SSLStream(stream, context, server_side=True).do_handshake()
            elif await stream.receive_some() and server == "plaintext":
                await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        except trio.BrokenResourceError:
            pass

    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, serve, [listener])
    tls = ClientTls(ClientTlsOptions(trusted_ca_file=str(make_certificates(tmp_path / "client").authority)))
    with pytest.raises(PeerError) as failed:
        await connect(f"https://127.0.0.1:{listener.socket.getsockname()[1]}", tls)
    assert failure_of(failed.value).kind is kind
