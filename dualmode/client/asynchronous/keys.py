"""Does: what a client does with keys: reads, writes, transactions, watches."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Any, Final, SupportsIndex

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.watching import Feed
from dualmode.client.public.readers import AsyncPages, AsyncWatch
from dualmode.client.status import CallError
from dualmode.client.transactions import (
    Condition,
    Key,
    Operation,
    Put,
    Transaction,
    delete_result,
    put_result,
    request_of,
    transaction_of,
)
from dualmode.client.values import (
    DeleteResult,
    KeyValue,
    KeyValues,
    PutResult,
    SortBy,
    Text,
    as_bytes,
    checked_revision,
    prefix_interval,
    sorting,
)

_KV: Final = "/etcdserverpb.KV/"
_EVENTS_WITHOUT: Final = {"": [], "puts": ["NOPUT"], "deletes": ["NODELETE"]}


class AsyncKeys:
    """A part of AsyncClient."""

    @property
    def cluster(self) -> Cluster:
        """What makes the calls."""
        raise NotImplementedError

    async def put(self, key: Text, value: Text, *, lease: SupportsIndex = 0, previous: bool = False) -> PutResult:
        """Sets a key. With a lease it goes when that ends."""
        request = pb.PutRequest(key=as_bytes(key), value=as_bytes(value), lease=lease.__index__(), prev_kv=previous)
        return put_result(await self.cluster.call(_KV + "Put", request, pb.PutResponse))

    async def put_if_missing(self, key: Text, value: Text, *, lease: SupportsIndex = 0) -> bool:
        """Sets a key that there is not yet; False when there is, and nothing has changed."""
        return (await self.transact(Key(key).is_missing, then=[Put(key, value, lease=lease)])).succeeded

    async def replace(self, key: Text, old: Text, new: Text, *, lease: SupportsIndex = 0) -> bool:
        """Sets a key whose value is `old`; False when it is another, and nothing has changed."""
        return (await self.transact(Key(key).value == old, then=[Put(key, new, lease=lease)])).succeeded

    async def get(self, key: Text, *, revision: int = 0, serializable: bool = False) -> KeyValue | None:
        """A key, None when there is none; as it was at `revision`, if one is given. `serializable`
        takes what the member has at once, which may be a little old."""
        request = pb.RangeRequest(key=as_bytes(key), revision=checked_revision(revision), serializable=serializable)
        found = (await self.cluster.call(_KV + "Range", request, pb.RangeResponse, repeatable=True)).kvs
        return KeyValue.of(found[0]) if found else None

    async def get_prefix(
        self,
        prefix: Text,
        *,
        limit: int = 0,
        revision: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
        sort_by: SortBy = "key",
        descending: bool = False,
    ) -> KeyValues:
        """All keys that begin with `prefix`, in their order or in another."""
        first, end = prefix_interval(prefix)
        return await self.get_range(
            first,
            end,
            limit=limit,
            revision=revision,
            keys_only=keys_only,
            serializable=serializable,
            sort_by=sort_by,
            descending=descending,
        )

    async def get_range(
        self,
        first: Text,
        end: Text,
        *,
        limit: int = 0,
        revision: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
        sort_by: SortBy = "key",
        descending: bool = False,
    ) -> KeyValues:
        """The keys from `first` up to `end`, which is not among them; with the end "\\0" all from `first` on."""
        behind_last = as_bytes(end)
        if not behind_last:
            raise ValueError('no key is before an empty `end`: write "\\0" for all keys from `first` on')
        request = pb.RangeRequest(
            key=as_bytes(first) or b"\0",
            range_end=behind_last,
            limit=limit,
            revision=checked_revision(revision),
            keys_only=keys_only,
            serializable=serializable,
            **sorting(sort_by, descending),
        )
        return KeyValues(await self.cluster.call(_KV + "Range", request, pb.RangeResponse, repeatable=True))

    def scan(
        self, prefix: Text, *, page_size: int = 1000, revision: int = 0, keys_only: bool = False
    ) -> AsyncIterator[KeyValue]:
        """All keys that begin with `prefix`, however many: they come in pages, all as of one revision. Raises
        CompactedError when that is compacted before the end."""

        async def read(first: bytes, end: bytes, of_revision: int) -> KeyValues:
            return await self.get_range(first, end, limit=page_size, revision=of_revision, keys_only=keys_only)

        return AsyncPages(read, *prefix_interval(prefix), revision)

    async def count(self, prefix: Text) -> int:
        """How many keys begin with `prefix`."""
        first, end = prefix_interval(prefix)
        request = pb.RangeRequest(key=first, range_end=end, count_only=True)
        answer = await self.cluster.call(_KV + "Range", request, pb.RangeResponse, repeatable=True)
        return int(answer.count)

    async def delete(self, key: Text, *, previous: bool = False) -> DeleteResult:
        """Deletes a key; `deleted` of the answer is 0 when there was none."""
        request = pb.DeleteRangeRequest(key=as_bytes(key), prev_kv=previous)
        return delete_result(await self.cluster.call(_KV + "DeleteRange", request, pb.DeleteRangeResponse))

    async def delete_prefix(self, prefix: Text, *, previous: bool = False) -> DeleteResult:
        """Deletes all keys that begin with `prefix`."""
        first, end = prefix_interval(prefix)
        request = pb.DeleteRangeRequest(key=first, range_end=end, prev_kv=previous)
        return delete_result(await self.cluster.call(_KV + "DeleteRange", request, pb.DeleteRangeResponse))

    async def transact(
        self,
        when: Condition | Iterable[Condition] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> Transaction:
        """All of `then` at once if all conditions hold, else all of `otherwise`."""
        request = request_of(when, then, otherwise)
        return transaction_of(await self.cluster.call(_KV + "Txn", request, pb.TxnResponse))

    async def compact(self, revision: int) -> None:
        """Forgets what keys were before `revision`."""
        request = pb.CompactionRequest(revision=revision)
        await self.cluster.call(_KV + "Compact", request, pb.CompactionResponse)

    def watch(
        self,
        key: Text,
        *,
        prefix: bool = False,
        from_revision: int = 0,
        previous: bool = False,
        without: str = "",
    ) -> AsyncWatch:
        """The changes of a key, or of all keys that begin with it. From `from_revision` on, also past ones; else from
        now. `without` leaves out "puts" or "deletes"."""
        if without not in _EVENTS_WITHOUT:
            raise ValueError(f'`without` is "puts" or "deletes", not {without!r}')
        first, end = prefix_interval(key) if prefix else (as_bytes(key), b"")
        if not first:  # the server would watch the key "\0"
            raise CallError(errors.EMPTY_KEY.code, errors.EMPTY_KEY.message, may_have_left=False)
        options: dict[str, Any] = {"prev_kv": previous, "filters": _EVENTS_WITHOUT[without]}
        return AsyncWatch(Feed(self.cluster, first, end, checked_revision(from_revision), **options))
