"""A write is repeated only after the one status that says that a proxy has never sent it."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext

import grpc
import pytest

from dualmode import Client, EtcdError
from dualmode.api import etcdserverpb as pb
from dualmode.client.status import UNSENT


@contextmanager
def failing_first(code: grpc.StatusCode, message: str, failures: int) -> Iterator[tuple[str, list[bytes]]]:
    """Serve puts, of which the first ones fail. Yield the URL, and the requests that have arrived."""
    requests: list[bytes] = []

    def put(request: bytes, context: grpc.ServicerContext) -> bytes:
        requests.append(request)
        if len(requests) <= failures:
            context.abort(code, message)
        return pb.PutResponse(header={"revision": 2}).SerializeToString()

    handlers = grpc.method_handlers_generic_handler(
        "etcdserverpb.KV", {"Put": grpc.unary_unary_rpc_method_handler(put)}
    )
    server = grpc.server(ThreadPoolExecutor(1), [handlers])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"http://127.0.0.1:{port}", requests
    finally:
        server.stop(None).wait()


@pytest.mark.parametrize(
    ("code", "message", "is_repeated"),
    [
        (grpc.StatusCode.UNAVAILABLE, UNSENT, True),
        (grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out", False),
        (grpc.StatusCode.UNAVAILABLE, f"the endpoint was lost, and {UNSENT}", False),
        (grpc.StatusCode.UNKNOWN, UNSENT, False),
    ],
)
def test_a_write_is_sent_again_only_if_it_was_handed_back(code, message, is_repeated):
    with failing_first(code, message, 2) as (url, requests), Client(url, timeout=60) as client:
        with nullcontext() if is_repeated else pytest.raises(EtcdError):
            client.put("key", "value")
        assert len(requests) == (3 if is_repeated else 1)
