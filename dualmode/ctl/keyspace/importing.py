"""Plan the writes of an import."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.ctl.keyspace.batching import in_accepted_batches
from dualmode.ctl.keyspace.writes import TXN, Write, WriteOutcome


async def plan(cluster: Cluster, writes: Sequence[Write], overwrites: bool, progress: Callable[[int], None]) -> None:
    """Adjust `writes`, which create their keys, to the keys that exist. Raises CallError.

    Each key is read by its name, because the range between them may be huge or forbidden. The reads are of the current
    revision, so that a compaction cannot stop them.
    """
    first_revision = 0

    async def read(batch: Sequence[Write]) -> None:
        nonlocal first_revision
        request = pb.TxnRequest()
        for write in batch:
            request.success.add().request_range.key = write.key
        response: pb.TxnResponse = await cluster.call(TXN, request, pb.TxnResponse, repeatable=True)
        first_revision = first_revision or response.header.revision
        for write, result in zip(batch, response.responses, strict=True):
            for kv in result.response_range.kvs:
                write.lease, write.seen_revision = None, kv.mod_revision
                if kv.value == write.value:
                    write.outcome = WriteOutcome.ALREADY_DONE
                elif not overwrites:
                    write.outcome = WriteOutcome.DIFFERENT
                elif kv.mod_revision > first_revision:
                    write.outcome = WriteOutcome.CONFLICT

    # The new value is the best estimate of the size of the current one.
    await in_accepted_batches(writes, lambda write: len(write.key) + len(write.value or b""), read, progress)
