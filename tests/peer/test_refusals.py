"""A caller whose certificate is not admitted learns why, or that it was removed, and nothing else."""

import ssl
from functools import partial

import httpx
import pytest

from dualmode.edge.mux import MuxBuilder, text_route
from dualmode.edge.options import ServerOptions
from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.errors import TlsError
from dualmode.http.interface import RequestHead
from dualmode.peer.client import PeerClient
from dualmode.peer.failures import FailureKind
from dualmode.peer.identity_headers import request_fields
from dualmode.peer.interface import MemberIdentity
from dualmode.peer.refusals import RefusingMux, describe_refusal, is_from_removed
from tests.edge.peers import serving
from tests.harness.servers import make_certificates

OWN, REMOVED = MemberIdentity(1, 7, (), "3.6.0"), MemberIdentity(2, 7, (), "3.6.0")


@pytest.mark.parametrize(
    ("sender", "addressee", "is_told"),
    [
        (REMOVED, 1, True),
        (REMOVED, 5, False),
        (MemberIdentity(2, 8, (), "3.6.0"), 1, False),
        (MemberIdentity(3, 7, (), "3.6.0"), 1, False),
    ],
)
def test_only_a_removed_member_of_this_cluster_is_told_so(sender, addressee, is_told):
    fields = tuple((name.lower().encode(), value.encode()) for name, value in request_fields(sender, addressee))
    assert is_from_removed(OWN, {2}.__contains__, RequestHead(b"GET", b"https", b"m1", b"/", fields)) == is_told


async def test_a_refused_caller_gets_one_response_with_the_reason(tmp_path):
    files = make_certificates(tmp_path)
    pair, ca = (str(files.peer_certificate), str(files.peer_key)), str(files.authority)
    options = ServerOptions(
        tls=ServerTls(TlsOptions(*pair, ca, allowed_common_names=("other",)), print),
        refusing_mux=partial(RefusingMux, is_from_removed=partial(is_from_removed, OWN, {2}.__contains__)),
    )
    mux = MuxBuilder().fallback(text_route(200, "secret")).build()
    async with serving(mux, "https://127.0.0.1:0", options=options) as (_, address):
        url = f"https://{address}"
        client = PeerClient(ClientTls(ClientTlsOptions(ca, *pair, protocols=("http/1.1",))))
        with pytest.raises(TlsError, match="the peer refuses this member: the client's common name 'member' is not"):
            await client.members(url)
        await client.close()
        context = ssl.create_default_context(cafile=ca)
        context.load_cert_chain(*pair)
        async with httpx.AsyncClient(verify=context, trust_env=False) as http:
            response = await http.post(url, content=b"x" * 100_000)
            assert response.headers["connection"] == "close"
            assert describe_refusal(response.status_code, response.text).kind is FailureKind.TLS
            assert (await http.get(url, headers=request_fields(REMOVED, 1))).status_code == 410
        async with httpx.AsyncClient(verify=context, trust_env=False, http2=True) as http:
            with pytest.raises(httpx.TransportError):
                await http.get(url)
