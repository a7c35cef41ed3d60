"""The keys and requests that implement elections and locks, compatible with etcd's `clientv3/concurrency`.

Each contender puts its own key, `<name>/<lease ID in hexadecimal>`, attached to its lease. The key with the lowest
create revision holds the lock or leadership. Every other contender waits for the deletion of the key just before its
own.

The queue is in the store, so it outlives every server, and a contender whose lease expires drops out of it.
"""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb
from dualmode.api.key_range import prefix_end

#: The TTL of the lease that is granted to a caller that supplies none. Only that caller keeps it alive.
SESSION_TTL_SECONDS: Final = 60

_DESCEND, _ASCEND = 2, 1
_BY_CREATE_REVISION: Final = 2
_CREATE, _MOD = 1, 2
_GREATER: Final = 1


def prefix_of(name: bytes) -> bytes:
    """Return the prefix of the keys of an election or lock."""
    return name + b"/"


def key_of(name: bytes, lease_id: int) -> bytes:
    """Return the key of the contender that holds the lease `lease_id`."""
    return prefix_of(name) + b"%x" % lease_id


def has_create_revision(key: bytes, revision: int) -> etcdserverpb.Compare:
    """Return the comparison that `key` was created at `revision`, or does not exist if `revision` is 0."""
    return etcdserverpb.Compare(key=key, target=_CREATE, create_revision=revision)


def _get(key: bytes) -> etcdserverpb.RequestOp:
    return etcdserverpb.RequestOp(request_range=etcdserverpb.RangeRequest(key=key))


def _put(key: bytes, value: bytes, lease_id: int) -> etcdserverpb.RequestOp:
    return etcdserverpb.RequestOp(request_put=etcdserverpb.PutRequest(key=key, value=value, lease=lease_id))


def enter(key: bytes, value: bytes, lease_id: int) -> etcdserverpb.TxnRequest:
    """Return a transaction that creates the contender's key, or reads it if it already exists."""
    return etcdserverpb.TxnRequest(
        compare=[has_create_revision(key, 0)], success=[_put(key, value, lease_id)], failure=[_get(key)]
    )


def enter_and_look(name: bytes, key: bytes, lease_id: int) -> etcdserverpb.TxnRequest:
    """Return the transaction of `enter`, extended to also read the current holder."""
    request = enter(key, b"", lease_id)
    first = etcdserverpb.RequestOp(request_range=oldest(prefix_of(name)))
    request.success.append(first)
    request.failure.append(first)
    return request


def create_revision_of(response: etcdserverpb.TxnResponse) -> int:
    """Return the create revision of the contender's key, from the response to `enter`."""
    if response.succeeded:
        return response.header.revision
    return response.responses[0].response_range.kvs[0].create_revision


def replace(key: bytes, create_revision: int, value: bytes, lease_id: int) -> etcdserverpb.TxnRequest:
    """Return a transaction that updates the value of the contender's key if the key still exists."""
    return etcdserverpb.TxnRequest(
        compare=[has_create_revision(key, create_revision)], success=[_put(key, value, lease_id)]
    )


def leave(key: bytes, create_revision: int) -> etcdserverpb.TxnRequest:
    """Return a transaction that deletes the contender's key if it still exists."""
    deletion = etcdserverpb.RequestOp(request_delete_range=etcdserverpb.DeleteRangeRequest(key=key))
    return etcdserverpb.TxnRequest(compare=[has_create_revision(key, create_revision)], success=[deletion])


def leave_unless_rewritten(key: bytes, create_revision: int) -> etcdserverpb.TxnRequest:
    """Return the transaction of `leave`, restricted to a key that has not been written since its creation."""
    request = leave(key, create_revision)
    request.compare.add(key=key, target=_MOD, mod_revision=create_revision)
    return request


def leave_unless_oldest(name: bytes, key: bytes, create_revision: int) -> etcdserverpb.TxnRequest:
    """Return the transaction of `leave`, restricted to a contender that does not hold the lock or leadership."""
    prefix = prefix_of(name)
    none_is_older = etcdserverpb.Compare(
        key=prefix, range_end=prefix_end(prefix), target=_CREATE, result=_GREATER, create_revision=create_revision - 1
    )
    leaving = etcdserverpb.RequestOp(request_txn=leave(key, create_revision))
    return etcdserverpb.TxnRequest(compare=[none_is_older], failure=[leaving])


def oldest(prefix: bytes) -> etcdserverpb.RangeRequest:
    """Return a request for the current holder, which is the oldest key under `prefix`."""
    return etcdserverpb.RangeRequest(
        key=prefix, range_end=prefix_end(prefix), limit=1, sort_order=_ASCEND, sort_target=_BY_CREATE_REVISION
    )


def last_before(prefix: bytes, create_revision: int) -> etcdserverpb.RangeRequest:
    """Return a request for the key that precedes the one created at `create_revision`."""
    return etcdserverpb.RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_order=_DESCEND,
        sort_target=_BY_CREATE_REVISION,
        max_create_revision=create_revision - 1,
        keys_only=True,
    )


def watch(key: bytes, start_revision: int) -> etcdserverpb.WatchCreateRequest:
    """Return a request to watch one key from `start_revision`."""
    return etcdserverpb.WatchCreateRequest(key=key, start_revision=start_revision)


def watch_line(prefix: bytes, start_revision: int) -> etcdserverpb.WatchCreateRequest:
    """Return a request to watch the keys of all contenders from `start_revision`."""
    return etcdserverpb.WatchCreateRequest(key=prefix, range_end=prefix_end(prefix), start_revision=start_revision)
