"""bbolt files: only `StorageError` escapes, and a file that passes the check can be read and written back."""

from __future__ import annotations

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages, summary
from dualmode.storage.bbolt.check import check as check_structure
from dualmode.storage.bbolt.load import EtcdMeta
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.mvcc import keyvalue
from tests.campaigns.fuzz.inputs import REFUSED, outcome
from tests.storage.bbolt import trees

_PAGE_BYTES = 512


def seeds() -> list[bytes]:
    def revision(main: int) -> bytes:
        return main.to_bytes(8, "big") + b"_" + bytes(8)

    def store(count: int) -> trees.Tree:
        history = {revision(main): keyvalue.encode(b"k", 2, main, main - 1, b"v", 0) for main in range(2, count)}
        history[revision(count) + b"t"] = keyvalue.encode_tombstone(b"k")
        meta = {b"consistent_index": bytes(8), b"finishedCompactRev": revision(2), b"storageVersion": b"3.6.0"}
        return {b"key": history, b"meta": meta}

    nested = {b"a": {b"empty": {}, b"inner": {b"k": b"v"}, b"large": b"x" * 600}}
    return [trees.written(tree, _PAGE_BYTES, freelist) for tree in (store(3), store(16), nested) for freelist in (0, 1)]


def check(data: bytes) -> None:
    data = with_meta_checksum(data)
    file = outcome(StorageError, BboltFile, data)
    if file is REFUSED:
        return
    outcome(StorageError, lambda: summary.summarise(file, counts_live_keys=True))
    outcome(StorageError, summary.hash_history, file)
    outcome(StorageError, EtcdMeta.read, file)
    if outcome(StorageError, check_structure, file) is not REFUSED:
        tree = trees.read(data)
        assert trees.checked(trees.written(tree, _PAGE_BYTES)) == tree


def with_meta_checksum(data: bytes) -> bytes:
    """Correct the checksum of the first meta page, so that mutations of its fields are not all refused."""
    end = pages.HEADER_BYTES + pages.META_BODY.size
    checksum = pages.CHECKSUM.pack(pages.fnv1a(data[pages.HEADER_BYTES : end]))
    return data[:end] + checksum + data[end + len(checksum) :]
