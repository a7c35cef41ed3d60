"""Decides: which calls count toward a client's share.

Those about keys, leases, locks and logins. Not what keeps a client or a cluster alive, and what asks how it is: keep-
alives of leases, health, lists of members. Nor what only root may call where users log in: that is the operator.
"""

from __future__ import annotations

from typing import Final

from dualmode.api.methods import ROWS, Caller
from dualmode.edge.mux import is_grpc
from dualmode.http.interface import RequestHead
from dualmode.rpc.gateway.json_paths import GATEWAY_PREFIXES
from dualmode.rpc.resolved_paths import resolved

#: Of what anybody may ask, a login costs a tenth of a second of the member's time.
_LOGIN: Final = "etcdserverpb.Auth/Authenticate"
_KEEP_ALIVE: Final = "etcdserverpb.Lease/LeaseKeepAlive"
_FREE: Final = tuple(
    row for row in ROWS if row.name == _KEEP_ALIVE or (row.caller is not Caller.HANDLER and row.name != _LOGIN)
)
_FREE_CALLS: Final = frozenset(f"/{row.name}".encode() for row in _FREE)
#: Behind any of the gateway's prefixes, as `resolved` writes them.
_FREE_PATHS: Final = frozenset(path.partition("/v3")[2].lower().encode() for row in _FREE for path in row.json_paths)
#: What these bring is what others have written: a client that is sent it has not asked for more.
_EVENTS: Final = frozenset((b"/etcdserverpb.Watch/Watch", b"/v3electionpb.Election/Observe"))
_EVENT_PATHS: Final = frozenset((b"/watch", b"/election/observe"))


def is_counted(head: RequestHead) -> bool:
    """Whether a request takes from its client's share; pages and what a browser asks beforehand do not."""
    if is_grpc(head):
        return head.path not in _FREE_CALLS
    path_suffix = _gateway_path(head)
    return path_suffix is not None and head.method != b"OPTIONS" and path_suffix not in _FREE_PATHS


def brings_events(head: RequestHead) -> bool:
    """Whether the bytes of its answer do not count."""
    return head.path in _EVENTS if is_grpc(head) else _gateway_path(head) in _EVENT_PATHS


def _gateway_path(head: RequestHead) -> bytes | None:
    path = resolved(head.path)
    for prefix in GATEWAY_PREFIXES:
        if path.startswith(prefix):
            return path[len(prefix) - 1 :]
    return None
