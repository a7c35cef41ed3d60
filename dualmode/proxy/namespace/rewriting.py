"""The rewriting of each method's requests and responses for a namespace.

`api/methods.py` says whether a method is rewritten, forwarded unchanged because it has no keys, or refused. An unknown
method is refused, because it may carry keys. For the same reason unknown fields are dropped from rewritten messages, as
an older server would drop them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from dualmode import errors
from dualmode.api import authpb, etcdserverpb, mvccpb, v3electionpb, v3lockpb
from dualmode.api.key_range import TO_THE_END
from dualmode.api.methods import ROWS, Keys
from dualmode.errors import Code, fixed_error
from dualmode.proxy.namespace.key_space import KeySpace

Rewrite = Callable[[KeySpace, Any], None]
SNAPSHOT_REFUSED: Final = fixed_error(
    Code.PERMISSION_DENIED,
    "dualmode: this proxy serves a namespace, and a snapshot contains all keys; request it from a member",
)


@dataclass(frozen=True, slots=True)
class Rewriting:
    """The rewriters of one method. Both modify the message in place and raise `RpcError` if it must not pass."""

    request: Rewrite
    response: Rewrite


# --- Requests --------------------------------------------------------------------------------------------------


def _interval(
    space: KeySpace,
    message: etcdserverpb.RangeRequest
    | etcdserverpb.DeleteRangeRequest
    | etcdserverpb.Compare
    | etcdserverpb.WatchCreateRequest
    | authpb.Permission,
) -> None:
    """Add the prefix to `key` and `range_end`. The range from the empty key to the end is the whole namespace.

    In any other range the empty key is invalid. It is sent as a single empty key, so that the member reports the error
    in its usual order of checks. A member that accepted it would find nothing, because no store contains the empty key.
    """
    if message.key or message.range_end == TO_THE_END:
        message.key = space.key_at_member(message.key)
        message.range_end = space.end_at_member(message.range_end)
    else:
        message.range_end = b""


def _key(space: KeySpace, message: etcdserverpb.PutRequest | v3lockpb.UnlockRequest | v3electionpb.LeaderKey) -> None:
    if message.key:  # an empty key stays empty, so that the member refuses it
        message.key = space.key_at_member(message.key)


def _name(
    space: KeySpace,
    message: v3lockpb.LockRequest | v3electionpb.CampaignRequest | v3electionpb.LeaderRequest | v3electionpb.LeaderKey,
) -> None:
    message.name = space.key_at_member(message.name)


def _leader_to_member(space: KeySpace, message: v3electionpb.ProclaimRequest | v3electionpb.ResignRequest) -> None:
    if message.HasField("leader"):  # otherwise the member reports the missing field
        _name(space, message.leader)
        _key(space, message.leader)


def _txn(space: KeySpace, message: etcdserverpb.TxnRequest) -> None:
    for compare in message.compare:
        _interval(space, compare)
    for operation in (*message.success, *message.failure):
        kind = operation.WhichOneof("request")
        if kind is not None:
            _OPERATIONS[kind](space, getattr(operation, kind))


_OPERATIONS: Final[dict[str, Rewrite]] = {
    "request_range": _interval,
    "request_put": _key,
    "request_delete_range": _interval,
    "request_txn": _txn,
}


def watch_create(space: KeySpace, message: etcdserverpb.WatchCreateRequest) -> None:
    """Add the prefix to a WatchCreateRequest. As in etcd, the empty key means the smallest key."""
    message.DiscardUnknownFields()
    if not message.key and message.range_end != TO_THE_END:
        message.key = b"\0"
    _interval(space, message)


def _watch(space: KeySpace, message: etcdserverpb.WatchRequest) -> None:
    if message.WhichOneof("request_union") == "create_request":
        watch_create(space, message.create_request)


def _grant(space: KeySpace, message: etcdserverpb.AuthRoleGrantPermissionRequest) -> None:
    if not message.HasField("perm"):
        return  # the member reports the missing field
    if not message.perm.key and message.perm.range_end != TO_THE_END:
        raise errors.INVALID_AUTH_MANAGEMENT
    _interval(space, message.perm)


def _revoke(space: KeySpace, message: etcdserverpb.AuthRoleRevokePermissionRequest) -> None:
    """Add the prefix even to an empty key, so that every permission that RoleGet shows can be revoked."""
    message.key = space.key_at_member(message.key)
    message.range_end = space.end_at_member(message.range_end)


# --- Responses -------------------------------------------------------------------------------------------------


def _no_keys(space: KeySpace, message: object) -> None:
    """Leave a message that contains no keys unchanged."""


def _strip_key(space: KeySpace, message: mvccpb.KeyValue | v3lockpb.LockResponse | v3electionpb.LeaderKey) -> None:
    """Remove the prefix from the `key` field of a message."""
    message.key = space.key_for_client(message.key)


def _strip_keys(space: KeySpace, messages: Iterable[mvccpb.KeyValue]) -> None:
    for message in messages:
        _strip_key(space, message)


def _kvs(space: KeySpace, message: etcdserverpb.RangeResponse) -> None:
    _strip_keys(space, message.kvs)


def _kv(space: KeySpace, message: mvccpb.Event | v3electionpb.LeaderResponse) -> None:
    if message.HasField("kv"):
        _strip_key(space, message.kv)


def _prev_kv(space: KeySpace, message: etcdserverpb.PutResponse | mvccpb.Event) -> None:
    if message.HasField("prev_kv"):
        _strip_key(space, message.prev_kv)


def _prev_kvs(space: KeySpace, message: etcdserverpb.DeleteRangeResponse) -> None:
    _strip_keys(space, message.prev_kvs)


def _streamed(space: KeySpace, message: etcdserverpb.RangeStreamResponse) -> None:
    _kvs(space, message.range_response)


def _txn_response(space: KeySpace, message: etcdserverpb.TxnResponse) -> None:
    for response in message.responses:
        kind = response.WhichOneof("response")
        if kind is not None:
            _RESPONSES[kind](space, getattr(response, kind))


_RESPONSES: Final[dict[str, Rewrite]] = {
    "response_range": _kvs,
    "response_put": _prev_kv,
    "response_delete_range": _prev_kvs,
    "response_txn": _txn_response,
}


def watch_response(space: KeySpace, message: etcdserverpb.WatchResponse) -> None:
    """Remove the prefix from the events of a WatchResponse."""
    message.DiscardUnknownFields()
    for event in message.events:
        _kv(space, event)
        _prev_kv(space, event)


def _keys_of_lease(space: KeySpace, message: etcdserverpb.LeaseTimeToLiveResponse) -> None:
    """Keep only those keys of a lease that are inside the namespace, and remove their prefix."""
    own = [space.key_for_client(key) for key in message.keys if space.has(key)]
    del message.keys[:]
    message.keys.extend(own)


def _leader_for_client(space: KeySpace, message: v3electionpb.CampaignResponse) -> None:
    if message.HasField("leader"):
        message.leader.name = space.key_for_client(message.leader.name)
        _strip_key(space, message.leader)


def _permissions(space: KeySpace, message: etcdserverpb.AuthRoleGetResponse) -> None:
    """Keep only those permissions of a role that are inside the namespace, and remove their prefix."""
    given = list(message.perm)
    del message.perm[:]
    for permission in given:
        interval = space.interval_for_client(permission.key, permission.range_end)
        if interval is not None:
            permission.key, permission.range_end = interval
            message.perm.append(permission)


# --- The table -------------------------------------------------------------------------------------------------

REWRITTEN: Final[dict[str, Rewriting]] = {
    "etcdserverpb.KV/Range": Rewriting(_interval, _kvs),
    "etcdserverpb.KV/RangeStream": Rewriting(_interval, _streamed),
    "etcdserverpb.KV/Put": Rewriting(_key, _prev_kv),
    "etcdserverpb.KV/DeleteRange": Rewriting(_interval, _prev_kvs),
    "etcdserverpb.KV/Txn": Rewriting(_txn, _txn_response),
    "etcdserverpb.Watch/Watch": Rewriting(_watch, watch_response),
    "etcdserverpb.Lease/LeaseTimeToLive": Rewriting(_no_keys, _keys_of_lease),
    "etcdserverpb.Auth/RoleGet": Rewriting(_no_keys, _permissions),
    "etcdserverpb.Auth/RoleGrantPermission": Rewriting(_grant, _no_keys),
    "etcdserverpb.Auth/RoleRevokePermission": Rewriting(_revoke, _no_keys),
    "v3lockpb.Lock/Lock": Rewriting(_name, _strip_key),
    "v3lockpb.Lock/Unlock": Rewriting(_key, _no_keys),
    "v3electionpb.Election/Campaign": Rewriting(_name, _leader_for_client),
    "v3electionpb.Election/Proclaim": Rewriting(_leader_to_member, _no_keys),
    "v3electionpb.Election/Leader": Rewriting(_name, _kv),
    "v3electionpb.Election/Observe": Rewriting(_name, _kv),
    "v3electionpb.Election/Resign": Rewriting(_leader_to_member, _no_keys),
}

REFUSED: Final = {"etcdserverpb.Maintenance/Snapshot": SNAPSHOT_REFUSED}
WITHOUT_KEYS: Final = frozenset(row.name for row in ROWS if row.keys is Keys.NONE)
