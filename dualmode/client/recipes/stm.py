"""Software transactional memory: a function's reads and writes run as one transaction, retried on conflict."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, SupportsIndex, TypeVar

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster, jitter
from dualmode.client.core.endpoints import call_seconds
from dualmode.client.status import CompactedError
from dualmode.client.transactions import Condition, Delete, Key, Put, request_of
from dualmode.client.values import KeyValue, Text, as_bytes
from dualmode.runtime.backoff import Backoff

Result = TypeVar("Result")


class AsyncSTM:
    """One attempt of `run_transaction`. All reads see one revision, and writes are buffered until the commit."""

    def __init__(self, cluster: Cluster, deadline: float) -> None:
        self._cluster = cluster
        self._deadline = deadline
        self._revision = 0
        self._reads: dict[bytes, KeyValue | None] = {}
        self._writes: dict[bytes, tuple[Put | Delete, KeyValue | None]] = {}
        self._conditions: list[Condition] = []
        self._is_finished = self._is_compacted = False

    async def get(self, key: Text) -> KeyValue | None:
        """Return a key, or None if it does not exist. A key that this attempt has written has revisions of 0."""
        name = self._checked(key)
        if name in self._writes:
            return self._writes[name][1]
        if name not in self._reads:
            request = pb.RangeRequest(key=name, revision=self._revision)
            try:
                response = await self._call("Range", request, pb.RangeResponse, repeatable=True)
            except CompactedError:
                self._is_compacted = True
                raise
            if self._revision and not request.revision:  # a concurrent first read has chosen the revision
                return await self.get(name)
            self._revision = self._revision or response.header.revision
            found = self._reads[name] = KeyValue.of(response.kvs[0]) if response.kvs else None
            self._conditions.append(Key(name).mod_revision == (found.mod_revision if found else 0))
        return self._reads[name]

    def put(self, key: Text, value: Text, *, lease: SupportsIndex | None = 0) -> None:
        """Set a key when the transaction commits."""
        name, put = self._checked(key), Put(key, value, lease=lease)
        self._writes[name] = put, KeyValue(name, as_bytes(value), 0, 0, 0, put.message.request_put.lease)

    def delete(self, key: Text) -> None:
        """Delete a key when the transaction commits."""
        self._writes[self._checked(key)] = Delete(key), None

    def _checked(self, key: Text) -> bytes:
        if self._is_finished:
            raise RuntimeError("the transaction has finished; use it only inside the function that received it")
        return as_bytes(key)

    async def _commit(self) -> bool:
        """Apply the writes if no key that was read has changed, and return whether they were applied."""
        if not self._writes:
            return True
        request = request_of(self._conditions, [operation for operation, _ in self._writes.values()], [])
        return bool((await self._call("Txn", request, pb.TxnResponse, repeatable=False)).succeeded)

    async def _call(self, method: str, request: Any, response_class: Any, *, repeatable: bool) -> Any:
        if (seconds := self._deadline - monotonic()) <= 0:
            raise TimeoutError("the transaction did not commit in time; nothing was written")
        path = f"/etcdserverpb.KV/{method}"
        return await self._cluster.call(
            path, request, response_class, repeatable=repeatable, timeout=seconds, needs_leader=True
        )


async def run_transaction(
    cluster: Cluster, function: Callable[[AsyncSTM], Awaitable[Result]], timeout: float | None
) -> Result:
    """Call `function` until its transaction commits, and return its result."""
    deadline = monotonic() + (cluster.timeout if timeout is None else call_seconds(timeout))
    backoff = Backoff(0.002, 0.1, jitter)
    while True:
        attempt = AsyncSTM(cluster, deadline)
        try:
            result = await function(attempt)
        except CompactedError:
            if not attempt._is_compacted:
                raise
        finally:
            attempt._is_finished = True
        if not attempt._is_compacted and await attempt._commit():
            return result
        delay_seconds = backoff.next_delay_seconds()
        if monotonic() + delay_seconds >= deadline:
            raise TimeoutError("the transaction kept conflicting with other writers; nothing was written")
        await cluster.link.pause(delay_seconds)
