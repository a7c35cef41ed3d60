"""Decides: the bytes of a new bbolt file, made in one pass from items that come in key order.

Pages leave in the order of their numbers, many of them to the file at a time, joined from the very keys and values.

    writer = Writer(file)
    with writer.bucket(b"key") as bucket: bucket.put(b"a", b"1")
    writer.finish()

The meta pages, which are the first, say where the tree hangs and how many pages there are. They are written last, or,
for whoever cannot go back, first: then the number of pages is given, and what is not needed of them stays free.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.pages import HEADER_BYTES, Meta
from dualmode.storage.bbolt.tree import BucketWriter, max_tree_pages

#: Of a file that nobody wants otherwise: that of the systems etcd runs on.
PAGE_BYTES: Final = 4096
#: Bytes read from the store and written at a time. Smaller chunks cost more thread switches; from 1 MiB on, the
#: allocator requests every chunk from the kernel and returns it afterwards.
SNAPSHOT_WRITE_BYTES: Final = 512 * 1024
#: Kept at the end of a file whose size is given beforehand, for the root of the top level: etcd's buckets are few.
_ROOT_PAGES: Final = 8
#: A snapshot has one transaction behind it; the other meta page carries the one before.
_TRANSACTION: Final = 2


class MiscountError(StorageError):
    """A file of a given number of pages needs `pages` more."""

    def __init__(self, pages: int) -> None:
        super().__init__(f"the snapshot needs {pages} pages more than the store's size predicted: retry it")
        self.pages = pages


def max_pages(items_bytes: int, key_bytes: int) -> int:
    """What to add to the pages of a file, as `page_count` of another one, for a bucket that is not in that one. See
    `most_tree_pages`."""
    return max_tree_pages(items_bytes, key_bytes, PAGE_BYTES) + _ROOT_PAGES


class Sink(Protocol):
    """A binary file that can be written from a place on."""

    def write(self, data: bytes, /) -> object: ...

    def seek(self, offset: int, /) -> object: ...


class Writer:
    """One new file. `page_size` is in bytes; `with_freelist` writes an (empty) freelist page, as bbolt itself does and
    etcd does not. `page_count` is how many pages the file will have, for one that is written from front to back.
    Raises what the file raises."""

    def __init__(
        self, file: Sink, page_size: int = PAGE_BYTES, with_freelist: bool = False, page_count: int | None = None
    ) -> None:
        assert page_size in pages.PAGE_SIZES, "unsupported page size"
        self.page_size = page_size
        self._file = file
        self._given_pages = page_count
        self._next_page = 2
        self._freelist = pages.NO_FREELIST
        self._top = BucketWriter(self, None, b"")
        #: Pages that are not in the file yet.
        self._parts: list[bytes] = []
        self._parts_bytes = 0
        if page_count is None:
            file.seek(2 * page_size)
        else:
            assert not with_freelist, "a file of fixed size has free pages that a freelist would not list"
            self._write_metas(page_count - _ROOT_PAGES, page_count)
        if with_freelist:
            self._freelist = self.write_page(pages.FREELIST, 0, [], 0)

    @property
    def page_count(self) -> int:
        """Pages written until now, and the meta pages."""
        return self._next_page

    def bucket(self, name: bytes) -> BucketWriter:
        """Begins a bucket of the top level; their names come in order, one after the other."""
        return self._top.bucket(name)

    def finish(self) -> int:
        """Writes what is left and gives the size of the file in bytes. Raises `MiscountError` when there was more
        to write than the given number of pages takes."""
        page_count = self._given_pages
        if page_count is None:
            root = self._top.root_page()
            self._write_parts()
            self._file.seek(0)
            self._write_metas(root, self._next_page)
        else:
            self._top.root_page(page_count - _ROOT_PAGES)
            self.skip_to(page_count)
        return self._next_page * self.page_size

    def _write_metas(self, root: int, page_count: int) -> None:
        for page, transaction in ((0, _TRANSACTION), (1, _TRANSACTION - 1)):
            self._file.write(Meta(self.page_size, root, self._freelist, page_count, transaction).encode(page))

    def skip_to(self, page: int) -> None:
        """Leaves the pages before this one free."""
        left = page - self._next_page
        if left < 0:
            raise MiscountError(-left)
        self._write_parts()
        self._next_page = page
        empty = bytes(min(left * self.page_size, SNAPSHOT_WRITE_BYTES))
        left_bytes = left * self.page_size
        while left_bytes:
            self._file.write(empty[:left_bytes])
            left_bytes -= min(left_bytes, len(empty))

    def write_page(self, flags: int, count: int, parts: Sequence[bytes], parts_bytes: int) -> int:
        """Writes the next page, with as many more as it needs, and gives its number."""
        page = self._next_page
        size = HEADER_BYTES + parts_bytes
        overflow = (size - 1) // self.page_size
        whole = (overflow + 1) * self.page_size
        self._parts.append(pages.PAGE_HEADER.pack(page, flags, count, overflow))
        self._parts += parts
        self._parts.append(bytes(whole - size))
        self._parts_bytes += whole
        if self._parts_bytes >= SNAPSHOT_WRITE_BYTES:
            self._write_parts()
        self._next_page = page + overflow + 1
        return page

    def _write_parts(self) -> None:
        if self._parts:
            self._file.write(b"".join(self._parts))
            self._parts.clear()
            self._parts_bytes = 0
