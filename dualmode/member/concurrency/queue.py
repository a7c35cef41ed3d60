"""The wait queue behind locks and elections, in which each waiter has a key and waits for all older keys."""

from __future__ import annotations

from typing import Final

import trio

from dualmode import errors
from dualmode.api import concurrency, etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalClient
from dualmode.member.concurrency.waiters import Waiters
from dualmode.rpc.calls import UnaryCall

_DELETE: Final = 1


class QueueEntry:
    """One waiter's key. `response` is the response to the transaction that created or found it."""

    def __init__(
        self, client: LocalClient, waiters: Waiters, name: bytes, key: bytes, response: etcdserverpb.TxnResponse
    ) -> None:
        self._client = client
        self._waiters = waiters
        self._name = name
        self.key = key
        self.response = response
        self.create_revision = concurrency.create_revision_of(response)

    async def wait_for_turn(self, call: UnaryCall) -> None:
        """Wait until no older key remains.

        Raises `RpcError` if the caller is no longer waiting by then. Over HTTP/1.1 that is known some seconds before
        the call is cancelled, and a lock granted to a departed client would block all later waiters.
        """
        has_waited = False
        while True:
            before = await self._client.range(
                concurrency.last_before(concurrency.prefix_of(self._name), self.create_revision)
            )
            if not before.kvs:
                break
            has_waited = True
            await self._wait_until_deleted(before.kvs[0].key, before.header.revision + 1)
        if has_waited and not call.is_awaited:
            self.abandon()
            raise errors.REQUEST_CANCELED

    async def _wait_until_deleted(self, key: bytes, start_revision: int) -> None:
        with self._waiters.waiting(), self._client.watch(concurrency.watch(key, start_revision)) as watch:
            try:
                while not any(event.type == _DELETE for event in (await watch.next()).events):
                    pass
            except RpcError as error:
                if error != errors.COMPACTED:  # after a compaction, the caller reads the queue again
                    raise

    def abandon(self) -> None:
        """Delete the key of a departed caller, without waiting for the result.

        A member that is cut off leaves the key. By the time it could delete it, the caller may have repeated its call
        at another member and hold the lock with that key.
        """
        if not self._waiters.is_cut_off:
            self._client.start_txn(concurrency.leave(self.key, self.create_revision))


async def enqueue(
    client: LocalClient, waiters: Waiters, name: bytes, key: bytes, request: etcdserverpb.TxnRequest
) -> QueueEntry:
    """Join a queue with the transaction `request` (see `api.concurrency.enter`).

    Cancellation is deferred until the transaction completes, because only its result shows which key to delete.
    """
    with trio.CancelScope(shield=True):
        response = await client.txn(request)
    return QueueEntry(client, waiters, name, key, response)
