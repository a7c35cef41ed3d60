"""The classification of the requests that count toward a client's rate limit.

Key, lease and lock operations count, as do logins. Keep-alives, health and status checks and member lists do not,
because clients and clusters need them to stay up. Neither do calls that only root may make.
"""

from __future__ import annotations

from typing import Final

from dualmode.api.methods import ROWS, Caller
from dualmode.edge.mux import is_grpc
from dualmode.http.interface import RequestHead
from dualmode.rpc.gateway.json_paths import GATEWAY_PREFIXES
from dualmode.rpc.resolved_paths import resolved

#: Anyone may log in, but it counts, because it costs a member about 0.1 s of CPU time.
_LOGIN: Final = "etcdserverpb.Auth/Authenticate"
_KEEP_ALIVE: Final = "etcdserverpb.Lease/LeaseKeepAlive"
_FREE: Final = tuple(
    row for row in ROWS if row.name == _KEEP_ALIVE or (row.caller is not Caller.HANDLER and row.name != _LOGIN)
)
_FREE_CALLS: Final = frozenset(f"/{row.name}".encode() for row in _FREE)
#: The exempt JSON paths, normalised by `resolved` and without the gateway prefix.
_FREE_PATHS: Final = frozenset(path.partition("/v3")[2].lower().encode() for row in _FREE for path in row.json_paths)
#: These streams deliver other clients' writes, so their bytes are not charged to the receiver.
_EVENTS: Final = frozenset((b"/etcdserverpb.Watch/Watch", b"/v3electionpb.Election/Observe"))
_EVENT_PATHS: Final = frozenset((b"/watch", b"/election/observe"))


def is_counted(head: RequestHead) -> bool:
    """Return whether a request counts toward its client's limit. Plain HTTP endpoints and CORS preflights do not."""
    if is_grpc(head):
        return head.path not in _FREE_CALLS
    path_suffix = _gateway_path(head)
    return path_suffix is not None and head.method != b"OPTIONS" and path_suffix not in _FREE_PATHS


def brings_events(head: RequestHead) -> bool:
    """Return whether a request opens an event stream, whose bytes are not counted."""
    return head.path in _EVENTS if is_grpc(head) else _gateway_path(head) in _EVENT_PATHS


def _gateway_path(head: RequestHead) -> bytes | None:
    path = resolved(head.path)
    for prefix in GATEWAY_PREFIXES:
        if path.startswith(prefix):
            return path[len(prefix) - 1 :]
    return None
