"""Does: stands in line for an election or a lock: gets in, waits for everyone before, and leaves if the caller goes."""

from __future__ import annotations

from typing import Any, Final

import trio

from dualmode import errors
from dualmode.api import concurrency
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalClient
from dualmode.rpc.calls import UnaryCall

_DELETE: Final = 1


class QueueEntry:
    """One place in a line. `answer` is what getting in was answered with."""

    def __init__(self, client: LocalClient, name: bytes, key: bytes, response: Any) -> None:
        self._client = client
        self._name = name
        self.key = key
        self.answer = response
        self.create_revision = concurrency.create_revision_of(response)

    async def wait_for_turn(self, call: UnaryCall) -> None:
        """Returns when nobody stands before this place any more.

        Raises `RpcError` when its turn has come and the caller does not wait for it any more. Over HTTP/1.1 that is
        known some seconds before the call is cancelled, and what is given to nobody keeps out everybody behind.
        """
        has_waited = False
        while True:
            before = await self._client.range(
                concurrency.last_before(concurrency.prefix_of(self._name), self.create_revision)
            )
            if not before.kvs:
                break
            has_waited = True
            await self._wait_until_gone(before.kvs[0].key, before.header.revision + 1)
        if has_waited and not call.is_awaited:
            self.abandon()
            raise errors.REQUEST_CANCELED

    async def _wait_until_gone(self, key: bytes, start_revision: int) -> None:
        with self._client.watch(concurrency.watch(key, start_revision)) as watch:
            try:
                while not any(event.type == _DELETE for event in (await watch.next()).events):
                    pass
            except RpcError as error:
                if error != errors.COMPACTED:  # then the store says who stands there now
                    raise
                error.forget_raising()

    def abandon(self) -> None:
        """Leaves without waiting until that is done: the caller has gone."""
        self._client.start_txn(concurrency.leave(self.key, self.create_revision))


async def enqueue(client: LocalClient, name: bytes, key: bytes, request: Any) -> QueueEntry:
    """Gets in line by `request` (`concurrency.enter`).

    A caller who goes meanwhile is not heard of until that is done: only then is it known what to take away again.
    """
    with trio.CancelScope(shield=True):
        response = await client.txn(request)
    return QueueEntry(client, name, key, response)
