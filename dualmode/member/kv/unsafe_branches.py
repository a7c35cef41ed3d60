"""Keep transaction branches that would crash etcd members from being executed.

etcd panics when it applies a put with `ignore_value` or `ignore_lease` to a key that an earlier operation of the same
transaction deleted. Only an open-ended deletion gets that far, because it escapes the duplicate key check. Such a
branch fails with KEY_NOT_FOUND, but only if the comparisons select it, which is not known until the entry is applied.
So the branch is disabled in the proposal, and the response shows whether it was selected.
"""

from __future__ import annotations

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state.kv.transaction import DELETE_RANGE, PUT, TXN, Operation, Transaction
from dualmode.rpc.calls import ClientCall, Reply
from dualmode.storage.mvcc.interval import FROM_KEY


def is_unsafe(branch: list[Operation]) -> bool:
    """Return whether `branch` may delete a key and then put it with its previous value or lease.

    Both branches of a nested transaction count.
    """
    return (len(branch) > 1 or (len(branch) == 1 and branch[0].kind == TXN)) and _scan(branch, None)[0]


def _scan(branch: list[Operation], deleted_from: bytes | None) -> tuple[bool, bytes | None]:
    """Return whether `branch` is unsafe, and the lowest key from which everything may be deleted after it."""
    for operation in branch:
        kind, request = operation.kind, operation.request
        if kind == PUT:
            is_deleted = deleted_from is not None and request.key >= deleted_from
            if is_deleted and (request.ignore_value or request.ignore_lease):
                return True, None
        elif kind == DELETE_RANGE:
            if request.range_end == FROM_KEY:
                deleted_from = request.key if deleted_from is None else min(deleted_from, request.key)
        elif kind == TXN:
            results = _scan(request.success, deleted_from), _scan(request.failure, deleted_from)
            if any(unsafe for unsafe, _ in results):
                return True, None
            deleted_from = min((key for _, key in results if key is not None), default=None)
    return False, deleted_from


def disable(request: pb.TxnRequest, transaction: Transaction, reply: Reply) -> Reply:
    """Disable the unsafe branches of `request` in place, and return a reply that fails if one of them is selected.

    The operations move to the failure branch of a nested transaction without comparisons. They never run there, but
    permission checks still cover them.
    """
    unsafe = {True: is_unsafe(transaction.success), False: is_unsafe(transaction.failure)}
    for succeeded, branch in ((True, request.success), (False, request.failure)):
        if unsafe[succeeded]:
            unreachable = pb.RequestOp(request_txn=pb.TxnRequest(failure=branch))
            del branch[:]
            branch.append(unreachable)
    return _FailIfSelected(reply, unsafe)


class _FailIfSelected:
    """A reply that turns the response of a disabled branch into KEY_NOT_FOUND."""

    def __init__(self, reply: Reply, is_disabled: dict[bool, bool]) -> None:
        self._reply = reply
        #: Indexed by the `succeeded` field of the response.
        self._is_disabled = is_disabled

    @property
    def is_awaited(self) -> bool:
        return self._reply.is_awaited

    @property
    def client(self) -> ClientCall | None:
        return self._reply.client

    def reply(self, message: bytes) -> None:
        if self._is_disabled[pb.TxnResponse.FromString(message).succeeded]:
            self._reply.fail(errors.KEY_NOT_FOUND())
        else:
            self._reply.reply(message)

    def fail(self, error: RpcError) -> None:
        self._reply.fail(error)
