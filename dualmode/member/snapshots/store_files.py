"""A snapshot that consists of the store's own files, for a peer whose store has the same format.

Nothing is converted, and the files stay compressed. The leader links them into a directory, the *image*, which holds
what a crash at that moment would have left. The receiver verifies all of it before it becomes a store.

The leader does not open the image, because the binding would hold the GIL while it replays a long MANIFEST. Its message
describes the store just before the image was made, and the receiver reads the exact position from the image.
`docs/internals/safety.md` has the argument.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Generator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from dualmode.errors import CorruptionError, StorageError
from dualmode.member.directory import term_starts
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.snapshots import v2_store
from dualmode.member.state.cluster.membership import Membership
from dualmode.raft import ConfState, Message, Snapshot, SnapshotMetadata
from dualmode.runtime.directories import make_private_directory, sync_directory
from dualmode.storage import file_archive
from dualmode.storage.backend import Backend
from dualmode.storage.engines.interface import SharedFiles
from dualmode.storage.failures import REPLACE_OR_RESTORE
from dualmode.storage.mvcc.store import Store
from dualmode.storage.mvcc.unpublished import remove_rows_above
from dualmode.storage.mvcc.verification import verify_rows
from dualmode.version import __version__

#: The file of an image that names its format.
FORMAT_FILE: Final = "FORMAT"
#: The bucket whose rows describe a member rather than the cluster.
_OWN_BUCKET: Final = b"dualmode"


def format_of(backend: Backend) -> str:
    """Return a name that is equal on members which can use each other's files, or "" if this one cannot.

    It includes the release, so that no release has to understand the rows or the options of another.
    """
    files = backend.shared_files()
    return f"dualmode {__version__}, {files.format}" if files is not None and files.format else ""


def describe(store: Store, membership: Membership, conf_state: ConfState) -> Snapshot:
    """Return Raft's description of a store, with the members in the form that etcd reads."""
    data = v2_store.encode(membership.members(), membership.removed, membership.cluster_version, store.applied_index)
    return Snapshot(data, SnapshotMetadata(conf_state, store.applied_index, store.applied_term))


def make_image(backend: Backend, image: Path, stack: ExitStack) -> int:
    """Create an image with everything that has been applied, and return its size in bytes. `stack` deletes it.

    Runs in a thread; raises `StorageError` and `OSError`.
    """
    files = backend.shared_files()
    assert files is not None, "only a store with a format is sent as files"
    backend.flush()
    make_private_directory(image.parent)
    image.mkdir(mode=0o700)
    stack.callback(shutil.rmtree, image, ignore_errors=True)
    files.link_into(image)
    (image / FORMAT_FILE).write_text(format_of(backend), encoding="ascii")
    return sum(path.stat().st_size for path in image.iterdir())


def read_image(image: Path, store: Path, has_space: Callable[[], bool]) -> Generator[bytes, None, None]:
    """Yield the archive of an image of the store in the directory `store`. Runs in threads; raises `OSError`.

    A link takes no space until the store replaces its file. The newest files are replaced soonest, so they go first.
    The transfer is given up if replaced files take space while `has_space` returns False.
    """
    names = sorted(os.listdir(image), key=lambda name: (len(name.partition(".")[0]), name), reverse=True)
    with closing(file_archive.pack(image, sorted(names, key=FORMAT_FILE.__ne__))) as chunks:
        for chunk in chunks:
            if not has_space() and set(os.listdir(image)) - {FORMAT_FILE, *os.listdir(store)}:
                raise OSError(errno.ENOSPC, "the disk is nearly full, and the snapshot holds files that were replaced")
            yield chunk


def adopt(directory: Path, message: Message, own: Backend, pause: Callable[[], None]) -> Message:
    """Verify the image in `directory` and make it a store like `own`. Return `message` with the image's position.

    Runs in a thread, which `pause` may interrupt. Raises `StorageError` and `OSError`.
    """
    _check_files(directory, format_of(own), own.shared_files())
    try:
        with closing(Backend.open(directory)) as backend:
            message = _adopt_rows(Store(backend), message, pause)
            backend.flush()
    except CorruptionError as error:  # Its remedy is for a member's own store.
        detail = str(error).removesuffix(f"; {REPLACE_OR_RESTORE}")
        raise StorageError(f"the leader's files are damaged: {detail}") from None
    sync_directory(directory)
    return message


def _check_files(directory: Path, own_format: str, files: SharedFiles | None) -> None:
    """Refuse an image of another format, or with files that could make the engine do more than read rows."""
    found = (directory / FORMAT_FILE).read_text(encoding="latin-1")
    if files is None or found != own_format:
        raise StorageError(f"the leader's files have the format {found[:100]!r}, and this member's have {own_format!r}")
    (directory / FORMAT_FILE).unlink()
    names = os.listdir(directory)
    if not names or not all(map(files.is_shared, names)):
        raise StorageError(f"the leader's files are not those of a store: {sorted(names)[-5:]}")


def _adopt_rows(store: Store, message: Message, pause: Callable[[], None]) -> Message:
    index, term, files = store.applied_index, store.applied_term, store.backend.shared_files()
    if message.snapshot is None or files is None or index < message.snapshot.metadata.index:
        raise StorageError(f"the leader's files end at entry {index}, before its snapshot")
    if term > message.term:
        raise StorageError(f"the sender led in term {message.term}, but its files have reached term {term}")
    files.verify(pause)
    remove_rows_above(store.backend, store.revision)
    verify_rows(store, pause)
    membership, terms = Membership(store), term_starts.read(store)
    conf_state = membership.conf_state()
    store.begin_batch()
    for key, _ in store.bucket_rows(_OWN_BUCKET):
        store.bucket_delete(_OWN_BUCKET, key)
    term_starts.write(store, terms)
    LogSnapshot(index, term, conf_state).write(store)
    store.end_batch(index, term)
    return replace(message, snapshot=describe(store, membership, conf_state), context=terms)
