"""The wait queue behind locks and elections, in which each waiter has a key and waits for all older keys.

A call that fails or is cancelled withdraws its key. Its client may already have repeated the call with the same lease,
and thus the same key, at any member, and the withdrawal may be delayed for any time. These rules keep it from releasing
a lock that the repetition has acquired:

- The call that created the key withdraws it only while it has been written just once.
- A call that finds the key adopts it by writing it a second time, unless the creating call is known to have succeeded.
  It withdraws an adopted key only while an older one exists.
- A call succeeds only if it has seen its key at a revision at which no older key existed. None can appear later.

An etcd member follows none of these rules, so a call that it serves has the same race as in an etcd cluster.
"""

from __future__ import annotations

from functools import partial
from types import TracebackType
from typing import Final

import trio

from dualmode import errors
from dualmode.api import concurrency, etcdserverpb, mvccpb
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalClient
from dualmode.member.concurrency.waiters import Waiters
from dualmode.rpc.calls import UnaryCall

_DELETE: Final = 1


class QueueEntry:
    """One call's key in the queue `name`. An exception that leaves the `with` block withdraws it."""

    def __init__(self, client: LocalClient, waiters: Waiters, name: bytes, lease_id: int) -> None:
        self._client = client
        self._waiters = waiters
        self._name = name
        self._lease_id = lease_id
        self.key = concurrency.key_of(name, lease_id)
        #: That of the key, or 0 while this call has none.
        self.create_revision = 0
        #: Whether this call created the key. Otherwise another call may withdraw it.
        self.is_creator = False

    def __enter__(self) -> QueueEntry:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            if self.is_creator:
                self._waiters.note_granted(self.create_revision)
        elif self.is_creator:
            self._client.start_txn(concurrency.leave_unless_rewritten(self.key, self.create_revision))
        elif self.create_revision:
            self._client.start_txn(concurrency.leave_unless_oldest(self._name, self.key, self.create_revision))

    async def enter(self, request: etcdserverpb.TxnRequest, value: bytes | None = None) -> etcdserverpb.TxnResponse:
        """Join the queue with the transaction `request` (see `api.concurrency.enter`), and return its response.

        A key that already exists gets `value`, unless that is None. Cancellation is deferred until the transaction
        completes, because only its result shows which key to delete.
        """
        while True:
            with trio.CancelScope(shield=True):
                response = await self._client.txn(request)
            self.is_creator = response.succeeded
            self.create_revision = response.header.revision if self.is_creator else 0
            await trio.lowlevel.checkpoint_if_cancelled()
            if self.is_creator or await self._adopt(response.responses[0].response_range.kvs[0], value):
                return response

    async def _adopt(self, found: mvccpb.KeyValue, value: bytes | None) -> bool:
        """Take over a key that another call has created, and return False if it has been deleted meanwhile."""
        self.create_revision = found.create_revision
        value = found.value if value is None else value
        may_be_withdrawn = found.version == 1 and not self._waiters.was_granted(found.create_revision)
        if value == found.value and not may_be_withdrawn:
            return True
        rewriting = concurrency.replace(self.key, found.create_revision, value, self._lease_id)
        return (await self._client.txn(rewriting)).succeeded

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
