"""The access log (`--access-log`). It never contains bodies, tokens, header values or query strings.

A gRPC call has the field `code`, and an HTTP request `status`. `fault` explains a call that got no response. `endpoint`
is empty if the proxy responded itself, as it does for shared watches.
"""

from __future__ import annotations

from typing import Any, Final

from dualmode.edge.mux import is_grpc
from dualmode.errors import Code
from dualmode.proxy.observability.observed_calls import ObservedCall
from dualmode.runtime import log

#: Paths are truncated to this length. etcd's paths are shorter, but a client can send any.
ACCESS_LOG_PATH_BYTES: Final = 256

_log = log.get("access")


def write_line(call: ObservedCall) -> None:
    """Log one finished call."""
    head = call.head
    fields: dict[str, Any] = {"status": int(call.http_status or 0)}
    if is_grpc(head):
        fields = {"code": "" if call.problem else code_name(call.grpc_status)}
    if call.problem:
        fields["fault"] = call.problem
    _log.info(
        "call",
        client=call.peer.address,
        protocol=f"HTTP/{head.version.decode('ascii')}",
        tls=call.peer.is_tls,
        method=_text(head.method),
        path=_text(head.path.partition(b"?")[0]),
        **fields,
        duration_ms=round(call.duration_seconds * 1000, 3),
        received_bytes=call.received_bytes,
        sent_bytes=call.sent_bytes,
        endpoint=call.endpoint,
    )


def code_name(status: bytes) -> str:
    """Return the name of a gRPC status, such as `NOT_FOUND`, or the value itself if it is unknown."""
    text = _text(status)
    known = text.isdigit() and len(text) < 3 and int(text) in Code.__members__.values()
    return Code(int(text)).name if known else text


def _text(data: bytes) -> str:
    """Return untrusted bytes truncated and escaped for the log."""
    return ascii(data[:ACCESS_LOG_PATH_BYTES].decode("latin-1"))[1:-1]
