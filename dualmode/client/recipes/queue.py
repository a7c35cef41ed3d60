"""The queue of keys behind locks, elections and semaphores, compatible with etcd's own locks and elections.

Each contender creates the key `name/LEASE`, attached to its lease. The keys' create revisions order the queue.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

from dualmode.api import concurrency, mvccpb
from dualmode.api import etcdserverpb as pb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError
from dualmode.client.transactions import is_owned, request_of
from dualmode.client.values import KeyValue
from dualmode.errors import Code

Filter = Callable[[mvccpb.KeyValue], bool]


class Place(NamedTuple):
    """A contender's key, as it was created."""

    key: bytes
    create_revision: int
    lease: int


def is_in_queue(key: bytes, prefix: bytes) -> bool:
    """Return whether a key under `prefix` is in its queue. `jobs/1/LEASE` is in the queue `jobs/1/`, not `jobs/`."""
    return b"/" not in key[len(prefix) :]


async def ahead(
    cluster: Cluster, own: Place, count: int, matches: Filter, keys_only: bool, timeout: float
) -> tuple[list[mvccpb.KeyValue], int]:
    """Return the nearest `count` matching keys ahead of `own`, and the revision at which they were read.

    Raises CallError (NOT_FOUND) if `own` is no longer in the queue.
    """
    key, joined_at, _ = own
    prefix = key[: key.rindex(b"/") + 1]
    earlier = pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), sort_order="DESCEND", sort_target="CREATE")
    earlier.keys_only, earlier.max_create_revision = keys_only, joined_at - 1
    # A reader skips other readers, and usually finds a writer without reading the whole queue.
    earlier.limit = 8 if key.endswith(b".read") else count
    while True:
        request = request_of(is_owned(*own), [], [])
        request.success.add(request_range=earlier)
        try:
            response = await cluster.transact(request, timeout, repeatable=True)
        except CallError as error:
            if not (error.is_over_range_limit and earlier.limit > count):
                raise
            earlier.limit = count
            continue
        if not response.succeeded:
            raise left_queue()
        page = response.responses[0].response_range
        found = [kv for kv in page.kvs if is_in_queue(kv.key, prefix) and matches(kv)]
        if len(found) >= count or not page.more:
            for kv in found[:count]:
                await _refuse_copy(cluster, kv, timeout)
            return found[:count], response.header.revision
        earlier.limit = 0


async def first(
    cluster: Cluster, prefix: bytes, revision: int = 0, timeout: float | None = None
) -> tuple[KeyValue | None, int]:
    """Return the key at the head of the queue at `revision` (0 is the latest), and the cluster's revision."""
    request = concurrency.oldest(prefix)
    request.revision = revision
    while True:
        response = await cluster.read(request, timeout)
        found = next((kv for kv in response.kvs if is_in_queue(kv.key, prefix)), None)
        if found is not None:
            await _refuse_copy(cluster, found, timeout)
        if found is not None or not response.more:
            return None if found is None else KeyValue.of(found), response.header.revision
        request.limit = 0


def left_queue() -> CallError:
    """Return the error of a contender whose key disappeared while it was waiting."""
    return CallError(Code.NOT_FOUND, "the lease expired or the key was deleted while waiting in the queue")


async def _refuse_copy(cluster: Cluster, kv: mvccpb.KeyValue, timeout: float | None) -> None:
    """Raise CallError if a key is named after a lease but has none, so that it would never leave the queue."""
    if kv.lease or not re.search(rb"/([0-9a-f]{16}-)?[0-9a-f]{12,16}(\.read)?\Z", kv.key):
        return
    # A response without values need not have the leases either.
    if any(not one.lease for one in (await cluster.read(pb.RangeRequest(key=kv.key), timeout)).kvs):
        name = kv.key.decode(errors="replace")
        message = f"the contender {name!r} has no lease, as after an import, and would never expire; delete that key"
        raise CallError(Code.FAILED_PRECONDITION, message)
