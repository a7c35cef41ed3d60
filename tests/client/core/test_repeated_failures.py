"""A client recovers from the same failure each time that it occurs. A scripted server plays etcd."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from tests.harness.servers import free_port

ROUNDS = 5
INVALID_TOKEN = grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token"
OLD_REVISION = grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"
#: Older etcd versions refuse a watch with an expired token this way.
DENIED = grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied"
NO_LEADER = grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader"


class ForgetfulServer(grpc.GenericRpcHandler):
    """Accepts each token for one call, and then responds with `refusal`. It loses its leader after each event."""

    def __init__(self, refusal):
        self.logins = 0
        self.accepts_tokens = True
        self._refusal, self._used_tokens = refusal, set()

    def service(self, details):
        handler = getattr(self, details.method.rpartition("/")[2], None)
        return handler and grpc.stream_stream_rpc_method_handler(handler, None, lambda one: one.SerializeToString())

    def _accept(self, requests, context):
        request, token = next(requests), dict(context.invocation_metadata())["token"]
        if token in self._used_tokens or not self.accepts_tokens:
            context.abort(*self._refusal)
        self._used_tokens.add(token)
        return request

    def Authenticate(self, requests, context):
        self.logins += 1
        yield pb.AuthenticateResponse(token=f"token-{self.logins}")

    def Range(self, requests, context):
        self._accept(requests, context)
        yield pb.RangeResponse(kvs=[{"key": b"key", "value": b"value"}], count=1)

    def Put(self, requests, context):
        self._accept(requests, context)
        yield pb.PutResponse()

    def LeaseKeepAlive(self, requests, context):
        self._accept(requests, context)
        yield pb.LeaseKeepAliveResponse(ID=7, TTL=60)

    def Watch(self, requests, context):
        revision = pb.WatchRequest.FromString(self._accept(requests, context)).create_request.start_revision or 2
        yield pb.WatchResponse(header={"revision": revision - 1}, created=True)
        kv = {"key": b"key", "mod_revision": revision}
        yield pb.WatchResponse(header={"revision": revision}, events=[{"kv": kv}])
        context.abort(*NO_LEADER)


@contextmanager
def client_of(handler):
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, [handler])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            with dualmode.Client(f"127.0.0.1:{port}", user="alice", password="secret", timeout=60) as client:
                yield client
        finally:
            server.stop(None).wait()


@pytest.mark.slow
@pytest.mark.parametrize("refusal", [INVALID_TOKEN, OLD_REVISION, DENIED], ids=lambda refusal: refusal[0].name)
def test_a_watch_resumes_with_a_new_token_after_every_expiry(refusal):
    server = ForgetfulServer(refusal)
    with client_of(server) as client, client.watch("key") as events:
        assert [events.next(60).kv.mod_revision for _ in range(ROUNDS)] == list(range(2, 2 + ROUNDS))
    assert server.logins == ROUNDS


def test_a_watch_that_is_denied_with_a_new_token_too_raises():
    server = ForgetfulServer(DENIED)
    with client_of(server) as client, client.watch("key") as events:
        events.next(60)
        server.accepts_tokens = False
        with pytest.raises(dualmode.EtcdError, match="permission denied"):
            events.next(60)
    assert server.logins == 2


@pytest.mark.parametrize("refusal", [INVALID_TOKEN, OLD_REVISION], ids=lambda refusal: refusal[0].name)
def test_reads_writes_and_renewals_log_in_again_after_every_expiry(refusal):
    server = ForgetfulServer(refusal)
    with client_of(server) as client:
        for _ in range(ROUNDS):
            assert client.get("key").text == "value"
            client.put("key", "value")
            assert client.refresh_lease(7) == 60
    assert server.logins == 3 * ROUNDS


@pytest.mark.slow
def test_a_missing_leader_is_not_reported_once_that_member_fails_otherwise():
    refusals = [NO_LEADER]

    class Stopping(grpc.GenericRpcHandler):
        def service(self, details):
            return grpc.unary_unary_rpc_method_handler(self.refuse) if details.method.endswith("/Range") else None

        def refuse(self, request, context):
            context.abort(*(refusals.pop() if refusals else (grpc.StatusCode.UNAVAILABLE, "server stopped")))

    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, [Stopping()])
        ports = server.add_insecure_port("127.0.0.1:0"), free_port()
        server.start()
        client = dualmode.Client(*(f"127.0.0.1:{port}" for port in ports), timeout=2)
        with client, pytest.raises(dualmode.EtcdError) as caught:
            client.get("key")
        server.stop(None).wait()
    assert not refusals
    assert "no leader" not in caught.value.message
