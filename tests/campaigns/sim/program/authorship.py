"""The invariant that two stores which name one author for a revision have the same writes up to that revision.

It holds across all members and runs, and so across wipes, rollbacks, forcings and restores. By induction, it suffices
that the stores agree on each revision that an author wrote, and on the author before it.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from itertools import groupby
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

from dualmode.storage import authors
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.trace import Violation


class Authorship:
    """The check, which observes every batch of every store."""

    def __init__(self) -> None:
        #: What the first store has shown, by an author and a revision or a record of it.
        self._facts: dict[Hashable, object] = {}
        self._written: set[tuple[int, int]] = set()
        #: The revision up to which each store has been compared, by its backend.
        self._compared: WeakKeyDictionary[object, int] = WeakKeyDictionary()

    @contextmanager
    def observed(self) -> Iterator[None]:
        """End the run if the invariant is violated during the block."""
        end_batch = Store.end_batch

        def observe(store: Store, *position: int) -> Any:
            commits = end_batch(store, *position)
            if (compared := self._compared.get(store.backend, 0)) != store.revision:
                self._compared[store.backend] = store.revision
                self._check(store, compared)
            return commits

        with patch.object(Store, "end_batch", observe):
            yield

    def _check(self, store: Store, compared: int) -> None:
        named = authors.read(store)

        def author_of(revision: int) -> int:
            found = authors.author_of(named, revision)
            return found if found != authors.UNATTENDED else 0

        records = store.backend.scan(rows.revision_row(compared + 1, 0), rows.revision_row(store.revision + 1, 0))
        for revision, group in groupby(records, lambda record: rows.revision_of(record[0])[0]):
            written = dict(record for record in group if record[1])
            if not (written and (author := author_of(revision))):
                continue
            self._written.add((author, revision))
            for row, value in written.items():
                self._agree((author, row), value, f"another record at revision {revision}")
            if revision > store.compacted:
                self._agree((author, revision), written.keys(), f"other keys at revision {revision}")
        for after in {store.revision, *(author.after for author in named if author.after < store.revision)}:
            if (last := author_of(after)) and (last, after) not in self._written:
                _fail(f"names an author for revision {after}, which that one never wrote")
            if last and after < store.revision and (following := author_of(after + 1)):
                self._agree((following, "follows", after), last, f"another author before revision {after + 1}")

    def _agree(self, subject: Hashable, found: object, difference: str) -> None:
        if self._facts.setdefault(subject, found) != found:
            _fail(f"has {difference} than a store that names the same author")


def _fail(text: str) -> None:
    KERNEL.abort(Violation(f"{KERNEL.running.process.name} {text}"))
