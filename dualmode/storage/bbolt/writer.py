"""Write a new bbolt file in one pass from sorted items.

Pages are written in order of their IDs, many per write call.

    writer = Writer(file)
    with writer.bucket(b"key") as bucket: bucket.put(b"a", b"1")
    writer.finish()

The meta pages at the start of the file hold the root page and the page count, so they are normally written last. For a
stream that cannot seek, the caller gives the page count in advance; the meta pages are then written first, and unused
pages stay free.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.pages import HEADER_BYTES, Meta
from dualmode.storage.bbolt.tree import BucketWriter, max_tree_pages

#: The default, which is the page size of the systems that etcd usually runs on.
PAGE_BYTES: Final = 4096
#: Bytes read from the store and written at a time. Smaller chunks cost more thread switches; from 1 MiB on, the
#: allocator requests every chunk from the kernel and returns it afterwards.
SNAPSHOT_WRITE_BYTES: Final = 512 * 1024
#: Pages reserved for the top-level root at the end of a file of fixed size. etcd has few buckets.
_ROOT_PAGES: Final = 8
#: The transaction ID of meta page 0. Meta page 1 gets the preceding one.
_TRANSACTION: Final = 2


class MiscountError(StorageError):
    """A file of fixed size turned out to need `pages` more pages."""

    def __init__(self, pages: int) -> None:
        super().__init__(f"the snapshot needs {pages} pages more than the store's size predicted: retry it")
        self.pages = pages


def max_pages(items_bytes: int, key_bytes: int) -> int:
    """Return the pages to reserve in a file of fixed size for one large bucket and the root; see `max_tree_pages`."""
    return max_tree_pages(items_bytes, key_bytes, PAGE_BYTES) + _ROOT_PAGES


class OutputFile(Protocol):
    """A seekable binary file open for writing."""

    def write(self, data: bytes, /) -> object: ...

    def seek(self, offset: int, /) -> object: ...


class Writer:
    """A writer for one new bbolt file. Errors of `file` are passed on.

    `page_size` is in bytes. `with_freelist` adds an empty freelist page, which bbolt writes by default and etcd does
    not. `page_count` fixes the file's size, so that it can be written without seeking.
    """

    def __init__(
        self, file: OutputFile, page_size: int = PAGE_BYTES, with_freelist: bool = False, page_count: int | None = None
    ) -> None:
        assert page_size in pages.PAGE_SIZES, "unsupported page size"
        self.page_size = page_size
        self._file = file
        self._fixed_page_count = page_count
        self._next_page = 2
        self._freelist = pages.NO_FREELIST
        self._top = BucketWriter(self, None, b"")
        #: Pages that have not been written to the file yet.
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
        """The number of pages so far, including the meta pages."""
        return self._next_page

    def bucket(self, name: bytes) -> BucketWriter:
        """Start a top-level bucket. Buckets must be written one at a time, in order of their names."""
        return self._top.bucket(name)

    def close(self) -> None:
        """Free the unwritten pages. The writer and its buckets refer to each other, so dropping it is not enough."""
        del self._top

    def finish(self) -> int:
        """Complete the file and return its size in bytes. Raises `MiscountError` if `page_count` was too small."""
        page_count = self._fixed_page_count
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
        """Leave all unwritten pages before `page` free. Raises `MiscountError` if `page` is already written."""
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
        """Write the next page, with overflow pages as needed, and return its ID."""
        page = self._next_page
        size = HEADER_BYTES + parts_bytes
        overflow = (size - 1) // self.page_size
        padded_size = (overflow + 1) * self.page_size
        self._parts.append(pages.PAGE_HEADER.pack(page, flags, count, overflow))
        self._parts += parts
        self._parts.append(bytes(padded_size - size))
        self._parts_bytes += padded_size
        if self._parts_bytes >= SNAPSHOT_WRITE_BYTES:
            self._write_parts()
        self._next_page = page + overflow + 1
        return page

    def _write_parts(self) -> None:
        if self._parts:
            self._file.write(b"".join(self._parts))
            self._parts.clear()
            self._parts_bytes = 0
