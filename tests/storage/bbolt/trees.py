"""Convert between nested dictionaries and bbolt files."""

from __future__ import annotations

import io

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.check import check
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.tree import BucketWriter
from dualmode.storage.bbolt.writer import Writer

#: A bucket, which maps keys to values or to nested buckets.
Tree = dict[bytes, "bytes | Tree"]


def written(tree: Tree, page_size: int = 4096, with_freelist: bool = False, page_count: int | None = None) -> bytes:
    """Return a bbolt file with the contents of `tree`, whose top-level items must all be buckets."""
    file = io.BytesIO()
    writer = Writer(file, page_size, with_freelist, page_count)
    for name in sorted(tree):
        content = tree[name]
        assert isinstance(content, dict)
        with writer.bucket(name) as bucket:
            _fill(bucket, content)
    size = writer.finish()
    assert size == len(file.getvalue())
    return file.getvalue()


def _fill(bucket: BucketWriter, tree: Tree) -> None:
    for key in sorted(tree):
        value = tree[key]
        if isinstance(value, bytes):
            bucket.put(key, value)
        else:
            with bucket.bucket(key) as nested:
                _fill(nested, value)


def read(data: bytes) -> Tree:
    """Return the contents of a bbolt file."""
    file = BboltFile(data)
    return {name: _read(data, file, (name,)) for name in file.buckets()}


def _read(data: bytes, file: BboltFile, path: tuple[bytes, ...]) -> Tree:
    tree: Tree = dict(file.items(*path))
    place = file.find_bucket(path)
    assert place is not None
    for flags, key, _, _ in file.walk_bucket(*place):
        if flags & pages.IS_BUCKET:
            tree[key] = _read(data, file, (*path, key))
    return tree


def checked(data: bytes) -> Tree:
    """Verify the structure of a bbolt file and return its contents."""
    check(BboltFile(data))
    return read(data)
