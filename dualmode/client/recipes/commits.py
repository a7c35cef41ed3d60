"""The writes of recipes, which tell a refusal from an outcome that is unknown."""

from __future__ import annotations

from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError, unknown_outcome
from dualmode.errors import Code

#: The least time for a call that follows another under the same deadline.
SHORTEST_ATTEMPT_SECONDS: Final = 0.02
#: The codes with which a member rejects a transaction without applying it.
_REJECTIONS: Final = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.NOT_FOUND,
        Code.PERMISSION_DENIED,
        Code.RESOURCE_EXHAUSTED,
        Code.FAILED_PRECONDITION,
        Code.OUT_OF_RANGE,
        Code.UNAUTHENTICATED,
    }
)
#: etcd applies the write that crosses its quota, and a member applies one whose reads exceed a range limit.
_APPLIED_DESPITE: Final = (errors.NO_SPACE.message, "--max-range-")


async def commit(cluster: Cluster, request: pb.TxnRequest, timeout: float | None) -> pb.TxnResponse:
    """Run a transaction at most once. Raises UnknownOutcomeError, or another CallError if it was not applied."""
    try:
        response: pb.TxnResponse = await cluster.call(
            "/etcdserverpb.KV/Txn", request, pb.TxnResponse, timeout=timeout, needs_leader=True
        )
    except CallError as error:
        is_rejected = error.code in _REJECTIONS and not error.is_from_intermediary
        if not error.may_have_left or (is_rejected and not any(text in error.message for text in _APPLIED_DESPITE)):
            raise
        raise unknown_outcome(error) from None
    return response
