"""The writes of recipes, which tell a refusal from an outcome that is unknown."""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError, may_be_applied, unknown_outcome

#: The least time for a call that follows another under the same deadline.
SHORTEST_ATTEMPT_SECONDS: Final = 0.02


async def commit(cluster: Cluster, request: pb.TxnRequest, timeout: float | None) -> pb.TxnResponse:
    """Run a transaction at most once. Raises UnknownOutcomeError, or another CallError if it was not applied."""
    try:
        return await cluster.transact(request, timeout, repeatable=False)
    except CallError as error:
        if not may_be_applied(error):
            raise
        raise unknown_outcome(error) from None
