"""Does: what a client does with keys: reads, writes, transactions, watches."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, SupportsIndex

from dualmode.client.core.link import finish
from dualmode.client.synchronous.reading import Watch
from dualmode.client.transactions import Condition, Operation, Transaction
from dualmode.client.values import DeleteResult, KeyValue, KeyValues, PutResult, SortBy, Text

if TYPE_CHECKING:
    from dualmode.client.public.asynchronous import AsyncClient


class Keys:
    """A part of Client."""

    _inner: AsyncClient

    def put(self, key: Text, value: Text, *, lease: SupportsIndex = 0, previous: bool = False) -> PutResult:
        """Sets a key. With a lease it goes when that ends."""
        return finish(self._inner.put(key, value, lease=lease, previous=previous))

    def put_if_missing(self, key: Text, value: Text, *, lease: SupportsIndex = 0) -> bool:
        """Sets a key that there is not yet; False when there is, and nothing has changed."""
        return finish(self._inner.put_if_missing(key, value, lease=lease))

    def replace(self, key: Text, old: Text, new: Text, *, lease: SupportsIndex = 0) -> bool:
        """Sets a key whose value is `old`; False when it is another, and nothing has changed."""
        return finish(self._inner.replace(key, old, new, lease=lease))

    def get(self, key: Text, *, revision: int = 0, serializable: bool = False) -> KeyValue | None:
        """A key, None when there is none; as it was at `revision`, if one is given. `serializable`
        takes what the member has at once, which may be a little old."""
        return finish(self._inner.get(key, revision=revision, serializable=serializable))

    def get_prefix(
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
        return finish(
            self._inner.get_prefix(
                prefix,
                limit=limit,
                revision=revision,
                keys_only=keys_only,
                serializable=serializable,
                sort_by=sort_by,
                descending=descending,
            )
        )

    def get_range(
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
        return finish(
            self._inner.get_range(
                first,
                end,
                limit=limit,
                revision=revision,
                keys_only=keys_only,
                serializable=serializable,
                sort_by=sort_by,
                descending=descending,
            )
        )

    def scan(
        self, prefix: Text, *, page_size: int = 1000, revision: int = 0, keys_only: bool = False
    ) -> Iterator[KeyValue]:
        """All keys that begin with `prefix`, however many: they come in pages, all as of one revision. Raises
        CompactedError when that is compacted before the end."""
        found = self._inner.scan(prefix, page_size=page_size, revision=revision, keys_only=keys_only)

        async def following() -> KeyValue | None:
            return await anext(found, None)

        while (one := finish(following())) is not None:
            yield one

    def count(self, prefix: Text) -> int:
        """How many keys begin with `prefix`."""
        return finish(self._inner.count(prefix))

    def delete(self, key: Text, *, previous: bool = False) -> DeleteResult:
        """Deletes a key; `deleted` of the answer is 0 when there was none."""
        return finish(self._inner.delete(key, previous=previous))

    def delete_prefix(self, prefix: Text, *, previous: bool = False) -> DeleteResult:
        """Deletes all keys that begin with `prefix`."""
        return finish(self._inner.delete_prefix(prefix, previous=previous))

    def transact(
        self,
        when: Condition | Iterable[Condition] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> Transaction:
        """All of `then` at once if all conditions hold, else all of `otherwise`."""
        return finish(self._inner.transact(when, then, otherwise))

    def compact(self, revision: int) -> None:
        """Forgets what keys were before `revision`."""
        finish(self._inner.compact(revision))

    def watch(
        self,
        key: Text,
        *,
        prefix: bool = False,
        from_revision: int = 0,
        previous: bool = False,
        without: str = "",
    ) -> Watch:
        """The changes of a key, or of all keys that begin with it. From `from_revision` on, also past ones; else from
        now. `without` leaves out "puts" or "deletes"."""
        return Watch(
            self._inner.watch(key, prefix=prefix, from_revision=from_revision, previous=previous, without=without)
        )
