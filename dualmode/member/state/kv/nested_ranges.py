"""Wrapping of a transaction's ranges in nested transactions, so that etcd members validate them.

etcd before 3.7 drops the top-level ranges of a transaction that it does not respond to. If such a range fails, because
of its revision or the user's permissions, the responding member aborts the transaction while the others apply its
writes. Ranges in nested transactions are never dropped.
"""

from __future__ import annotations

from dualmode.api import etcdserverpb
from dualmode.member.state.kv.transaction import RANGE, Transaction


def may_fail(transaction: Transaction, has_users: bool) -> bool:
    """Return whether a top-level range could fail. `has_users` means that authentication is enabled."""
    then = [] if transaction.puts is not None else transaction.success
    for operation in (*then, *transaction.failure):
        if operation.kind == RANGE and (has_users or operation.request.revision):
            return True
    return False


def nested(request: etcdserverpb.TxnRequest) -> etcdserverpb.TxnRequest:
    """Return a copy of a TxnRequest in which each top-level range is in a nested transaction."""
    made = etcdserverpb.TxnRequest()
    made.CopyFrom(request)
    for operation in (*made.success, *made.failure):
        if operation.HasField("request_range"):
            wanted = etcdserverpb.TxnRequest(success=[operation])
            operation.request_txn.CopyFrom(wanted)
    return made


def unnested(serialized: bytes, request: etcdserverpb.TxnRequest) -> bytes:
    """Convert the serialized response to `nested(request)` into the response to `request`."""
    made = etcdserverpb.TxnResponse.FromString(serialized)
    branch = request.success if made.succeeded else request.failure
    for operation, response in zip(branch, made.responses, strict=True):
        if operation.HasField("request_range"):
            [found] = response.response_txn.responses
            response.CopyFrom(etcdserverpb.ResponseOp.FromString(found.SerializeToString()))
    return bytes(made.SerializeToString())
