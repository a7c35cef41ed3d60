"""The wait queue behind locks and elections, in which each waiter has a key and waits for all older keys.

A call that fails or is cancelled withdraws its key. Its client may already have repeated the call with the same lease,
and thus the same key, at any member, and the withdrawal may be delayed for any time. Two rules keep it from releasing a
lock that the repetition has acquired:

- A withdrawal takes effect only while an older key exists, unless nobody else knows the lease.
- A call succeeds only if it has seen its key at a revision at which no older key existed. None can appear later.

The price is that a key whose turn comes just as its call is given up holds the lock until the client deletes it or
the lease ends.
"""

from __future__ import annotations

from functools import partial
from types import TracebackType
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
    """One call's key in the queue `name`. An exception that leaves the `with` block withdraws it.

    `is_lease_private` means that the member has granted the lease for this call.
    """

    def __init__(
        self, client: LocalClient, waiters: Waiters, name: bytes, lease_id: int, *, is_lease_private: bool
    ) -> None:
        self._client = client
        self._waiters = waiters
        self._name = name
        self._is_lease_private = is_lease_private
        self.key = concurrency.key_of(name, lease_id)
        self.create_revision = 0

    def __enter__(self) -> QueueEntry:
        self._waiters.newest[self.key] = self
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        newest = self._waiters.newest.get(self.key)
        if newest is self:
            del self._waiters.newest[self.key]
        elif newest is not None and newest.create_revision == self.create_revision:
            return  # A repetition of this call has taken over the key.
        if error is None or not self.create_revision:
            return
        if self._is_lease_private:
            self._client.start_txn(concurrency.leave(self.key, self.create_revision))
        else:
            self._client.start_txn(concurrency.leave_unless_oldest(self._name, self.key, self.create_revision))

    async def enter(self, request: etcdserverpb.TxnRequest) -> etcdserverpb.TxnResponse:
        """Join the queue with the transaction `request` (see `api.concurrency.enter`), and return its response.

        Cancellation is deferred until the transaction completes, because only its result shows which key to delete.
        """
        with trio.CancelScope(shield=True):
            response = await self._client.txn(request)
        if not response.succeeded:
            await trio.lowlevel.checkpoint_if_cancelled()  # The key is another call's, so it is not withdrawn.
        self.create_revision = concurrency.create_revision_of(response)
        await trio.lowlevel.checkpoint_if_cancelled()
        return response

    async def wait_for_turn(self, call: UnaryCall) -> None:
        """Wait until no older key remains.

        Raises `RpcError` if the caller is no longer waiting. Over HTTP/1.1 that is known some seconds before the call
        is cancelled, and a lock granted to a departed client would block all later waiters.
        """
        has_waited = False
        while True:
            before = await self._client.range(
                concurrency.last_before(concurrency.prefix_of(self._name), self.create_revision)
            )
            if not before.kvs:
                break
            has_waited = True
            start_revision = before.header.revision + 1
            await self._waiters.wait(call, partial(self._wait_until_deleted, before.kvs[0].key, start_revision))
        if has_waited and not call.is_awaited:
            raise errors.REQUEST_CANCELED

    async def confirm(self) -> etcdserverpb.ResponseHeader | None:
        """Read the key, and return the header of the response, or None if the key has been deleted since `enter`."""
        own = await self._client.range(etcdserverpb.RangeRequest(key=self.key))
        return own.header if own.kvs and own.kvs[0].create_revision == self.create_revision else None

    async def _wait_until_deleted(self, key: bytes, start_revision: int) -> None:
        with self._client.watch(concurrency.watch(key, start_revision)) as watch:
            try:
                while not any(event.type == _DELETE for event in (await watch.next()).events):
                    pass
            except RpcError as error:
                if error != errors.COMPACTED:  # after a compaction, the caller reads the queue again
                    raise
