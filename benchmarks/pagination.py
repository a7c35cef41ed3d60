"""Measure what each read cache contributes to Kubernetes-style pagination, by disabling one at a time.

Lists read 10,000 objects in pages of 500, at the revision of their first page, while random objects are updated. The
store is called directly, so the figures exclude the network.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import Any, Final

import click

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.incremental import IncrementalRange
from dualmode.member.kv.read_caches import ReadCaches
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.counts import CountIncompleteError
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store

PAGE_KEYS: Final = 500
PAGES: Final = 20
#: Concurrent lists, updates after each page, and the number of pages to measure.
SCENARIOS: Final = ((1, 50, 40), (8, 10, 100), (1, 500, 20))
#: The mechanisms that each column disables.
VARIANTS: Final = {
    "All enabled": (),
    "No undo log": ("undo",),
    "No pinned views": ("views",),
    "History only": ("undo", "views"),
    "No range cache": ("cache",),
}
_END: Final = b"/registry/pods0"


def _key(number: int) -> bytes:
    return b"/registry/pods/%06d" % number


def _put(store: Store, numbers: Iterable[int], value: bytes) -> None:
    store.begin_batch()
    for number in numbers:
        store.put(_key(number), value)
    store.end_batch(store.applied_index + 1, 1)


class Reader:
    """Reads pages as the KV service does, without the mechanisms in `disabled`."""

    def __init__(self, store: Store, disabled: tuple[str, ...]) -> None:
        self._store = store
        self._has_cache = "cache" not in disabled
        self.caches: Any = ReadCaches(store)
        if "undo" in disabled:
            self.caches.past.start, self.caches.past.on_change = 1 << 62, lambda commits, is_idle: None
        if "views" in disabled:
            self.caches.views.begin = lambda limit: None

    def read(self, page: int, revision: int) -> bytes:
        """Return the serialized response for one page."""
        request = pb.RangeRequest(key=_key(page * PAGE_KEYS), range_end=_END, limit=PAGE_KEYS, revision=revision)
        while True:
            try:
                return self._read(request)
            except CountIncompleteError as count:
                while not self.caches.counts.advance(count):
                    pass

    def _read(self, request: pb.RangeRequest) -> bytes:
        store, counts = self._store, self.caches.counts
        try:
            if self._has_cache:
                return ranges.execute(store, request, b"", counts, self.caches.records)
        except ranges.ReadTooLargeError:
            pass
        revision = 0 if request.revision == store.revision else request.revision
        total = counts.total(store, request.key, _END, revision)
        response = IncrementalRange(
            store.view_at(revision), request, revision, b"", total, lambda keys, size_bytes: None
        )
        while not response.measure():
            pass
        message = b"".join(response.chunks())
        response.close()
        return message


def microseconds_per_page(store: Store, reader: Reader, lists: int, updates: int, pages: int, value: bytes) -> float:
    """Run staggered lists until `pages` pages have been read, and return the mean CPU time of one."""
    for page in range(PAGES):
        reader.read(page, store.revision)
    rng, revisions, times, step = Random(2), [0] * lists, list[float](), 0
    while len(times) < pages:
        for number in range(min(lists, step // 2 + 1)):
            page = (step - 2 * number) % PAGES
            if page == 0:
                revisions[number] = store.revision
            began = time.thread_time()
            response = reader.read(page, revisions[number])
            times.append(time.thread_time() - began)
            assert len(response) > PAGE_KEYS * len(value)
            _put(store, [rng.randrange(PAGES * PAGE_KEYS) for _ in range(updates)], value)
        step += 1
    reader.caches.views.close()
    return sum(times) / len(times) * 1e6


def _compact(store: Store) -> None:
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(store.applied_index + 1, 1)
    while not store.compaction_step(5000):
        pass


@click.command()
@click.option("--value-bytes", default=1500, help="Size of each object.")
def main(value_bytes: int) -> None:
    """Print the CPU microseconds per page as a Markdown table."""
    value = Random(1).randbytes(value_bytes)
    click.echo("| Concurrent lists | Updates per page | " + " | ".join(VARIANTS) + " |")
    click.echo("|" + " ---: |" * (2 + len(VARIANTS)))
    with tempfile.TemporaryDirectory() as directory:
        backend = Backend.open(Path(directory) / "store")
        store = Store(backend)
        for page in range(PAGES):
            _put(store, range(page * PAGE_KEYS, (page + 1) * PAGE_KEYS), value)
        for lists, updates, pages in SCENARIOS:
            cells = [lists, updates]
            for disabled in VARIANTS.values():
                cells.append(round(microseconds_per_page(store, Reader(store, disabled), lists, updates, pages, value)))
                _compact(store)
            click.echo("| " + " | ".join(f"{cell:,}" for cell in cells) + " |")
        backend.close()
