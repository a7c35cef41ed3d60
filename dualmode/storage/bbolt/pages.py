"""The layout of a bbolt file: pages, their elements, and the two meta pages.

    file    = page*                               each `page_size` bytes; a page's ID is its position
    page    = id u64, flags u16, count u16, overflow u32, body       little-endian; `overflow` more pages belong to it
    meta    = magic, version, page size, flags (u32 each), root page, root sequence, freelist page, high water,
              transaction ID (u64 each), FNV-1a of these fields        pages 0 and 1
    leaf    = element*, then keys and values      element: flags, relative key offset, key size, value size
    branch  = element*, then keys                 element: relative key offset, key size, page u64
    bucket  = root page u64, sequence u64         a leaf value with flag 1; root 0: a small leaf page follows inline

The top level and each bucket are B+ trees. A transaction writes new copies of the pages it changes and then the meta
page numbered transaction ID modulo 2. The valid meta page with the higher transaction ID is current. The layout follows
the sources of go.etcd.io/bbolt (page.go, meta.go, node.go).
"""

from __future__ import annotations

import struct
from typing import Final

from dualmode.errors import StorageError
from dualmode.runtime.frozen import frozen

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
#: The freelist page ID of a file without a freelist, such as etcd's. Unreachable pages are then free.
NO_FREELIST: Final = (1 << 64) - 1

BRANCH: Final = 0x01
LEAF: Final = 0x02
META: Final = 0x04
FREELIST: Final = 0x10

#: The flag of a leaf element whose value is a bucket.
IS_BUCKET: Final = 0x01

PAGE_HEADER: Final = struct.Struct("<QHHI")
LEAF_ELEMENT: Final = struct.Struct("<IIII")
BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
BUCKET_HEADER: Final = struct.Struct("<QQ")
META_BODY: Final = struct.Struct("<IIIIQQQQQ")
CHECKSUM: Final = struct.Struct("<Q")
HEADER_BYTES: Final = PAGE_HEADER.size
ELEMENT_BYTES: Final = 16

#: bbolt uses the operating system's page size. These cover all systems, from 512 bytes to 64 KiB.
PAGE_SIZES: Final = tuple(1 << power for power in range(9, 17))


@frozen
class Meta:
    """The contents of a meta page."""

    page_size: int
    root: int
    freelist: int
    high_water: int  # The number of pages in use; all page IDs are lower.
    transaction: int

    def encode(self, page: int) -> bytes:
        """Encode the meta page with the ID `page`, including its header and padding."""
        body = META_BODY.pack(
            MAGIC, VERSION, self.page_size, 0, self.root, 0, self.freelist, self.high_water, self.transaction
        )
        filled = PAGE_HEADER.pack(page, META, 0, 0) + body + CHECKSUM.pack(fnv1a(body))
        return filled.ljust(self.page_size, b"\x00")


def decode_meta(page: bytes, number: int) -> Meta:
    """Decode a meta page from at least its first 80 bytes. Raises `StorageError` if it is invalid."""
    if len(page) < HEADER_BYTES + META_BODY.size + CHECKSUM.size:
        raise StorageError(f"page {number}: the file ends inside the meta page")
    body = page[HEADER_BYTES : HEADER_BYTES + META_BODY.size]
    magic, version, page_size, _, root, _, freelist, high_water, transaction = META_BODY.unpack(body)
    (checksum,) = CHECKSUM.unpack_from(page, HEADER_BYTES + META_BODY.size)
    if magic != MAGIC:
        raise StorageError(f"page {number}: not a bbolt file (magic number {magic:08x})")
    if version != VERSION:
        raise StorageError(f"page {number}: bbolt format {version}, this program reads {VERSION}")
    if checksum != fnv1a(body):
        raise StorageError(f"page {number}: meta page checksum mismatch")
    if page_size not in PAGE_SIZES:
        raise StorageError(f"page {number}: unsupported page size of {page_size} bytes")
    if high_water < 2:
        raise StorageError(f"page {number}: the meta page declares only {high_water} pages")
    return Meta(page_size, root, freelist, high_water, transaction)


def fnv1a(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash of `data`."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value
