"""The pipeline stage of a read-only proxy.

It refuses everything that `api/methods.py` does not list as read-only, so that neither a newer method nor another
spelling of a path gets through. A Txn is inspected and passes if it only reads. Watches and logins pass; lease and lock
operations do not.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from dualmode import errors, limits
from dualmode.api import etcdserverpb
from dualmode.api.methods import READING
from dualmode.edge.mux import is_grpc, plain
from dualmode.errors import Code, RpcError
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Route, Sink
from dualmode.proxy.forwarding.buffered_body import pass_on
from dualmode.rpc.gateway.json_decode import decode
from dualmode.rpc.gateway.json_encode import encode
from dualmode.rpc.gateway.json_paths import GATEWAY_PREFIXES, is_reading_post
from dualmode.rpc.gateway.responses import refusal_of_size, refuse
from dualmode.rpc.grpc.status import error_only
from dualmode.rpc.method_table import RECEIVED_BYTES
from dualmode.rpc.resolved_paths import resolved

REFUSAL: Final = RpcError(Code.PERMISSION_DENIED, "dualmode: this proxy is read-only")
_TXN: Final = b"/etcdserverpb.KV/Txn"
#: Logging in changes no data, and a client cannot read without it when authentication is enabled.
_LOGIN: Final = b"/etcdserverpb.Auth/Authenticate"
_JSON_LOGINS: Final = frozenset(prefix + b"auth/authenticate" for prefix in GATEWAY_PREFIXES)
_JSON_TXNS: Final = frozenset(prefix + b"kv/txn" for prefix in GATEWAY_PREFIXES)


class ReadOnlyGuard:
    """An `edge.mux.Guard` that refuses requests that may write."""

    def __init__(self, forward_txn: Route, limit_bytes: int = RECEIVED_BYTES) -> None:
        """`limit_bytes` is the size of the largest transaction that is inspected."""
        self._limit_bytes = limit_bytes
        self._txn = ReadOnlyTxnRoute(forward_txn, limit_bytes)
        self._grpc = RefusingRoute(is_grpc=True)
        self._http = RefusingRoute(is_grpc=False)

    def __call__(self, head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
        """Return `route`, a route that inspects the transaction first, or a refusal."""
        path = head.path.partition(b"?")[0]
        if is_grpc(head):
            if path == _TXN:
                return self._txn
            return route if path in READING or path == _LOGIN else self._grpc
        if plain(path) in _JSON_TXNS and head.method == b"POST":
            return ReadOnlyJsonTxnRoute(route, self._http, self._limit_bytes)
        # A WebSocket begins with a GET, but the JSON gateway treats it as a POST.
        is_read = head.method in (b"GET", b"HEAD", b"OPTIONS") and head.get(b"upgrade") is None
        if (
            is_reading_post(path)
            or plain(path) in _JSON_LOGINS
            or (is_read and not resolved(path).startswith(GATEWAY_PREFIXES))
        ):
            return route
        return self._http


class RefusingRoute:
    """A route that refuses every request. Plain HTTP gets status 501, as from etcd's read-only proxy."""

    body_limit = 0

    def __init__(self, is_grpc: bool) -> None:
        self._is_grpc = is_grpc

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        if self._is_grpc:
            link.respond(stream_id, error_only(REFUSAL), b"")
        else:
            link.respond(stream_id, Fields((b":status", b"501"), (b"content-length", b"0")), b"")
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Refuse the request as read-only, whatever the size of its body."""
        self.serve(link, stream_id, head, b"")


class ReadOnlyTxnRoute:
    """A route that forwards a gRPC transaction only if all its operations are reads."""

    def __init__(self, forward: Route, limit_bytes: int) -> None:
        self._forward = forward
        self.body_limit = limit_bytes

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        if not is_read_only_txn(body):
            link.respond(stream_id, error_only(REFUSAL), b"")
            return None
        return pass_on(self._forward, link, stream_id, head, body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        link.respond(stream_id, error_only(errors.REQUEST_TOO_LARGE), b"")


class ReadOnlyJsonTxnRoute:
    """A route that forwards a JSON transaction only if all its operations are reads.

    It forwards the re-encoded request, because a member might parse ambiguous JSON differently.
    """

    def __init__(self, forward: Route, refusal: Route, limit_bytes: int) -> None:
        self._forward = forward
        self._refusal = refusal
        self.body_limit = limit_bytes * limits.JSON_SIZE_FACTOR

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        try:
            request = decode(etcdserverpb.TxnRequest, body)
        except RpcError as error:
            refuse(link, stream_id, error)
            return None
        if not _only_reads(request):
            return self._refusal.serve(link, stream_id, head, body)
        text = encode(request).encode()
        return pass_on(self._forward, link, stream_id, _with_length(head, len(text)), text)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        refuse(link, stream_id, refusal_of_size(head, self.body_limit))


def _with_length(head: RequestHead, size_bytes: int) -> RequestHead:
    fields = [(name, value) for name, value in head.fields if name != b"content-length"]
    length = (b"content-length", b"%d" % size_bytes)
    return RequestHead(head.method, head.scheme, head.authority, head.path, (*fields, length), head.version)


def is_read_only_txn(body: bytes) -> bool:
    """Return whether `body` is one TxnRequest without writes. A compressed message cannot be inspected and fails."""
    if len(body) < 5 or body[0] or int.from_bytes(body[1:5], "big") != len(body) - 5:
        return False
    try:
        request = etcdserverpb.TxnRequest.FromString(body[5:])
    except DecodeError:
        return False
    return _only_reads(request)


def _only_reads(request: etcdserverpb.TxnRequest) -> bool:
    for operation in (*request.success, *request.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            if not _only_reads(operation.request_txn):
                return False
        elif kind != "request_range":
            return False
    return True
