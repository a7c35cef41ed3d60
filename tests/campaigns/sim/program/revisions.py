"""The invariant that clients never see one revision with two contents, whatever recovery comes in between."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count, groupby
from typing import Any
from unittest.mock import patch

from dualmode import AsyncClient, CompactedError
from dualmode.api import mvccpb
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.skipping import skip_to
from tests.campaigns.sim.program.history import History
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.trace import Violation


class SeenRevisions:
    """The writes that clients have seen acknowledged, by revision. Each write has a value of its own."""

    def __init__(self) -> None:
        self._writes: dict[int, tuple[str, str]] = {}
        self._numbers = count()

    @property
    def newest(self) -> int:
        return max(self._writes)

    async def put(self, client: AsyncClient, key: str) -> None:
        """Write a key. Raises Violation if its revision was that of another write."""
        write = key, str(next(self._numbers))
        revision = (await client.put(*write)).revision
        if (earlier := self._writes.setdefault(revision, write)) != write:
            raise Violation(f"revision {revision} was the write {earlier}, and is now the write {write}")

    def forget(self) -> None:
        """Record a rollback of a whole volume, which no program can know of, and which may repeat revisions."""
        self._writes.clear()


async def check_is_compacted(client: AsyncClient, lost_revision: int) -> None:
    """Raise Violation unless a watch that resumes after a lost write fails, so that its client reads the keys again."""
    try:
        async with client.watch("", prefix=True, from_revision=lost_revision + 1) as watch:
            await watch.next(2)
    except CompactedError:
        return
    except TimeoutError:
        pass
    raise Violation(f"a watch that has seen the lost revision {lost_revision} stays open")


@contextmanager
def following_forcings(history: History) -> Iterator[None]:
    """Let a history continue across the forcings in the block, which must lose no write that a client has seen.

    The checkers need consecutive revisions, so the jump is shrunk to one. No watch can report the revisions just before
    it, so those are read from the store.
    """

    def observe(store: Any, _: int) -> None:
        revision = store.revision + 1
        records = store.backend.scan(rows.revision_row(history.store.revision + 1, 0), rows.REVISION_END)
        try:
            for main, group in groupby(records, lambda record: rows.revision_of(record[0])[0]):
                history.record_events(main, [_event(*record) for record in group if record[1]])
            history.record_events(revision, [])
        except Violation as violation:
            KERNEL.abort(violation)
        history.checker.note_compaction(revision)
        skip_to(store, revision)

    with patch("dualmode.member.startup.revision_raising.skip_to", observe):
        yield


def _event(row: bytes, record: bytes) -> Any:
    (main, _, is_deletion), kv = rows.revision_of(row), mvccpb.KeyValue.FromString(record)
    kv.mod_revision = main
    return mvccpb.Event(type=mvccpb.Event.DELETE if is_deletion else mvccpb.Event.PUT, kv=kv)
