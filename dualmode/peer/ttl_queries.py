"""A follower's TTL queries to its leader.

etcd's protocol needs a connection for each query in flight, and a member reserves few file descriptors for its peers.
Queries without keys are therefore sent in batches if the leader accepts those. A batch takes no more queries once it
is sent, so every result is read after its query began, as that of a single query is.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio
from google.protobuf.message import DecodeError

from dualmode import errors
from dualmode.api import etcdserverpb, leasepb
from dualmode.errors import PeerError
from dualmode.peer import renewal_batches, ttl_batches
from dualmode.peer.connections import Response, lease_error
from dualmode.peer.ttl_batches import Ttl

#: Batches in flight, each on its own connection. Further queries gather in the next batch.
CONCURRENT_BATCHES: Final = 8
#: Single queries in flight, each on its own connection: 800 per second to an etcd leader at a round trip of 40 ms.
CONCURRENT_SINGLE_QUERIES: Final = 32


class _Batch:
    """The queries of one request, which the task of the first query sends."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.lease_ids: list[int] = []
        self.is_open = True
        self.ended = trio.Event()
        #: Both stay empty if that task is cancelled, or if the leader does not accept batches.
        self.results: list[Ttl] = []
        self.error = ""

    def accepts(self, url: str) -> bool:
        return self.is_open and url == self.url and len(self.lease_ids) < renewal_batches.MAX_LEASES


class TtlQueries:
    """The TTL queries that are sent through `request`, which is `PeerConnections.request`."""

    def __init__(self, request: Callable[[bytes, str, bytes, bytes], Awaitable[Response]]) -> None:
        self._request = request
        self._batch = _Batch("")
        self._batch_slots = trio.Semaphore(CONCURRENT_BATCHES)
        self._single_slots = trio.Semaphore(CONCURRENT_SINGLE_QUERIES)
        self._unbatched_url, self._unbatched_until = "", 0.0

    async def query(self, url: str, lease_id: int, with_keys: bool) -> etcdserverpb.LeaseTimeToLiveResponse:
        """Return a lease's TTL according to the leader at `url`. Raises LEASE_NOT_FOUND and PeerError."""
        while not with_keys and (url != self._unbatched_url or trio.current_time() >= self._unbatched_until):
            if result := await self._query_in_batch(url, lease_id):
                return _response(url, lease_id, result)
        async with self._single_slots:
            return await self._query_singly(url, lease_id, with_keys)

    async def _query_in_batch(self, url: str, lease_id: int) -> Ttl | None:
        """Return the result from the next batch, or None if the query must be made again."""
        if not self._batch.accepts(url):
            self._batch = _Batch(url)
        batch, position = self._batch, len(self._batch.lease_ids)
        batch.lease_ids.append(lease_id)
        await (batch.ended.wait() if position else self._send(batch))
        if batch.error:
            raise PeerError(batch.error)
        return batch.results[position] if batch.results else None

    async def _send(self, batch: _Batch) -> None:
        try:
            async with self._batch_slots:
                batch.is_open = False
                response = await self._request(
                    b"POST", batch.url, ttl_batches.PATH, renewal_batches.encode(batch.lease_ids)
                )
            results = ttl_batches.decode(response.content, len(batch.lease_ids))
            if response.status_code == 404:
                self._unbatched_url = batch.url
                self._unbatched_until = trio.current_time() + renewal_batches.UNBATCHED_SECONDS
            elif response.status_code == 200 and results:
                batch.results = results
            else:
                raise lease_error(batch.url, response)
        except PeerError as error:
            batch.error = str(error)
        finally:
            batch.is_open = False
            batch.ended.set()

    async def _query_singly(self, url: str, lease_id: int, with_keys: bool) -> etcdserverpb.LeaseTimeToLiveResponse:
        inner = etcdserverpb.LeaseTimeToLiveRequest(ID=lease_id, keys=with_keys)
        body = leasepb.LeaseInternalRequest(LeaseTimeToLiveRequest=inner).SerializeToString()
        response = await self._request(b"POST", url, b"/leases/internal", body)
        if response.status_code == 404:
            raise errors.LEASE_NOT_FOUND
        if response.status_code != 200:
            raise lease_error(url, response)
        try:
            return leasepb.LeaseInternalResponse.FromString(response.content).LeaseTimeToLiveResponse
        except DecodeError:
            raise lease_error(url, response) from None


def _response(url: str, lease_id: int, result: Ttl) -> etcdserverpb.LeaseTimeToLiveResponse:
    if result.granted_seconds == renewal_batches.NOT_FOUND:
        raise errors.LEASE_NOT_FOUND
    if result.granted_seconds == renewal_batches.RETRY:
        raise PeerError(f"{url}: the member cannot confirm that it is the leader")
    return etcdserverpb.LeaseTimeToLiveResponse(
        header=etcdserverpb.ResponseHeader(revision=result.revision),
        ID=lease_id,
        TTL=result.remaining_seconds,
        grantedTTL=result.granted_seconds,
    )
