"""The items of a work queue that no worker holds, as a program lists, counts and moves them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final, Literal, NamedTuple, get_args

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster
from dualmode.client.recipes.paging import Pages
from dualmode.client.recipes.work_keys import IDS, QueueKeys, split_time
from dualmode.client.transactions import Condition, Delete, Get, Key, Operation, Txn, request_of

State = Literal["ready", "delayed", "failed"]

#: Entries are small, and etcd visits all remaining ones for each page, to count them.
_PAGE_KEYS: Final = 1024
#: One transaction removes this many items.
_BATCH_ITEMS: Final = 64


class QueueEntry(NamedTuple):
    """An item that no worker holds, as listed by `entries()`. `key` identifies it in this state."""

    state: State
    value: bytes
    attempts: int
    key: bytes

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


def attempts_of(entry: mvccpb.KeyValue) -> int:
    """Return how often an item has been taken."""
    return int(entry.value or 0) + entry.version - 1


def checked_state(state: State) -> State:
    """Return the name of a state. Raises ValueError for any other value."""
    if state not in get_args(State):
        raise ValueError(f'state must be "ready", "delayed" or "failed", not {state!r}')
    return state


def id_of(keys: QueueKeys, state: State, key: bytes) -> bytes:
    """Return the ID of an entry's item. Raises ValueError if the entry is another queue's."""
    if not key.startswith(prefix := _prefix(keys, state)):
        raise ValueError(f"the entry {key!r} does not belong to the queue {keys.label!r}")
    return split_time(prefix, key)[1] if state == "delayed" else key[len(prefix) :]


def is_unchanged(keys: QueueKeys, state: State, key: bytes) -> list[Condition]:
    """Return the conditions that an item is still in the state in which it was listed."""
    # A rewind keeps a worker's key even if the item returns to another state, in which that worker has lost it.
    return [Key(key).exists, *([Key(keys.held + id_of(keys, state, key)).is_missing] if state == "ready" else [])]


def removal(keys: QueueKeys, state: State, key: bytes) -> Txn:
    """Return the operation that removes an item if it is still in a state."""
    return Txn(is_unchanged(keys, state, key), [Delete(key), Delete(keys.values + id_of(keys, state, key))])


async def count_items(cluster: Cluster, keys: QueueKeys, state: State | None, timeout: float | None) -> int:
    """Return the number of items in a state or, for None, of all that are ready, held or delayed."""
    # The timers are not all items, so the delayed items are those that have a value and no other entry.
    prefixes = {
        None: (keys.values, keys.failed),
        "ready": (keys.items, keys.held),
        "delayed": (keys.values, keys.failed, keys.items),
        "failed": (keys.failed,),
    }[None if state is None else checked_state(state)]
    request = pb.TxnRequest()
    for prefix in prefixes:
        request.success.add(request_range=pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), count_only=True))
    response = await cluster.transact(request, timeout, repeatable=True)
    total, *others = (one.response_range.count for one in response.responses)
    return max(total - sum(others), 0)


async def list_entries(
    cluster: Cluster, keys: QueueKeys, state: State, timeout: float | None
) -> AsyncIterator[QueueEntry]:
    """Yield the items in a state. Each value is read separately, because it may be as large as a response."""
    async for page in _pages(cluster, keys, state, timeout):
        for kv in page:
            request = request_of(is_unchanged(keys, state, kv.key), [Get(keys.values + id_of(keys, state, kv.key))], [])
            response = await cluster.transact(request, timeout, repeatable=True)
            for found in response.responses[0].response_range.kvs if response.succeeded else ():
                yield QueueEntry(state, found.value, attempts_of(kv), kv.key)


async def purge_items(cluster: Cluster, keys: QueueKeys, state: State, timeout: float | None) -> int:
    """Remove the items in a state, and return their number."""
    count = 0
    async for page in _pages(cluster, keys, state, timeout):
        for start in range(0, len(page), _BATCH_ITEMS):
            removals: list[Operation] = [removal(keys, state, kv.key) for kv in page[start : start + _BATCH_ITEMS]]
            response = await cluster.transact(request_of((), removals, []), timeout)
            count += sum(one.response_txn.succeeded for one in response.responses)
    return count


async def _pages(
    cluster: Cluster, keys: QueueKeys, state: State, timeout: float | None
) -> AsyncIterator[list[mvccpb.KeyValue]]:
    """Yield the entries that were in a state at the start, so that producers cannot keep the caller busy forever."""
    pages = Pages(cluster, _prefix(keys, state), _PAGE_KEYS)
    while pages.has_more:
        yield [kv for kv in (await pages.read(timeout)).kvs if not id_of(keys, state, kv.key).startswith(IDS)]


def _prefix(keys: QueueKeys, state: State) -> bytes:
    return {"ready": keys.items, "delayed": keys.delayed, "failed": keys.failed}[state]
