"""Read and verify the files of a location, and remember those that cannot be used."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from dualmode.backups.errors import (
    DamagedBackupError,
    LocationError,
    MissingKeyError,
    MissingSourceError,
    WrongKeyError,
)
from dualmode.backups.format.archives import unpacked
from dualmode.backups.format.encryption import decrypt, is_age_file
from dualmode.backups.format.folded_snapshots import compacted_revision, is_folded
from dualmode.backups.format.listing import Backup, Listing, read_listing
from dualmode.backups.format.names import Record, SourceHealth, parse_name
from dualmode.backups.format.segments import Contents, Segment, decode, verify
from dualmode.backups.format.verification import (
    check_not_truncated,
    newest_revision_in,
    reported_as_damage,
    verify_backup,
)
from dualmode.backups.locations.interface import Location, Progress
from dualmode.backups.locations.scratch import private_file
from dualmode.runtime.directories import make_private_directory
from dualmode.storage.bbolt.files import MappedFile, open_mapped

#: The number of segments that are downloaded ahead of the one being read. Each can take about 8 MiB of memory.
READ_AHEAD: Final = 8
_HEAD_BYTES: Final = 64
#: The errors that concern one file, so that others may replace it.
UNUSABLE: Final = (DamagedBackupError, WrongKeyError)


class Reader:
    """A reader of one location. The arguments and errors are those of `plaintext`."""

    def __init__(
        self, location: Location, identity: Path | None, scratch: Path | None, progress: Progress, verifies: bool
    ) -> None:
        self._location = location
        self._identity = identity
        self._scratch = scratch
        self._progress = progress
        self._verifies = verifies
        #: The error of each file that has turned out to be unusable, by its name in the location.
        self.failures: dict[str, DamagedBackupError | WrongKeyError] = {}
        #: The encrypted backups that count as unusable without a key, because plain files have their writes.
        self.optional: set[str] = set()
        self._files = ExitStack()
        #: Only one backup is open at a time, to bound the disk space.
        self._opened: tuple[str, MappedFile] | None = None
        self._is_verified = False

    def close(self) -> None:
        """Remove the temporary copy of the open backup."""
        self._opened, self._is_verified = None, False
        self._files.close()

    def scratch(self) -> Path | None:
        """Return the directory for temporary files, which is created on first use, or None for TMPDIR."""
        if self._scratch:
            make_private_directory(self._scratch)
        return self._scratch

    def unverified(self, name: str, is_encrypted: bool) -> MappedFile:
        """Return the plaintext of the snapshot `name`, which stays open until another one is requested."""
        if self._opened is None or self._opened[0] != name:
            self.close()
            source = plaintext(self._location, name, is_encrypted, self._identity, self.scratch(), self._progress)
            path = self._files.enter_context(source)
            address = self._location.address_of(name)
            path = self._files.enter_context(unpacked(path, address, self.scratch(), self._progress))
            with reported_as_damage(address, path):
                self._opened = name, self._files.enter_context(open_mapped(path))
        return self._opened[1]

    def snapshot(self, backup: Backup) -> MappedFile:
        """Return the verified plaintext of `backup`, which stays open until another one is requested."""
        with self._noting(backup.name):
            mapped = self.unverified(backup.name, backup.is_encrypted)
            if not self._is_verified:
                verify_backup(backup, mapped.path, self._progress, checks_hash=self._verifies)
                self._is_verified = True
        return mapped

    def segment(self, segment: Segment) -> Contents:
        """Return the verified contents of `segment`."""
        return self._decode(segment, self._location.read(segment.path))

    def segments(self, segments: Iterable[Segment]) -> Iterator[Contents]:
        """Yield the verified contents of `segments` in order. A bucket's are downloaded concurrently."""
        if self._location.path is not None or not READ_AHEAD:
            yield from map(self.segment, segments)
            return
        downloads: deque[tuple[Segment, Future[bytes]]] = deque()
        pool = ThreadPoolExecutor(READ_AHEAD, "download")
        try:
            for segment in segments:
                downloads.append((segment, pool.submit(self._location.read, segment.path)))
                if len(downloads) >= READ_AHEAD:
                    oldest, download = downloads.popleft()
                    yield self._decode(oldest, download.result())
            for segment, download in downloads:
                yield self._decode(segment, download.result())
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def check_size(self, backup: Backup) -> None:
        """Verify that `backup` is not truncated, which needs no key."""
        with self._noting(backup.name):
            check_not_truncated(backup)

    def check_digest(self, segment: Segment) -> None:
        """Verify the stored bytes of `segment`, which needs no key."""
        with self._noting(segment.path):
            verify(segment, self._location.read(segment.path), self._location.address_of(segment.path))

    def _decode(self, segment: Segment, data: bytes) -> Contents:
        with self._noting(segment.path):
            return decode(segment, data, self._identity, self._location.address_of(segment.path))

    @contextmanager
    def _noting(self, name: str) -> Iterator[None]:
        if isinstance(known := self.failures.get(name), DamagedBackupError):
            raise known
        try:
            yield
        except UNUSABLE as error:
            # Without any key, a command only describes the location, and the restore will have one.
            if self._identity or name in self.optional or isinstance(error, DamagedBackupError):
                self.failures[name] = error
            raise


@contextmanager
def plaintext(
    location: Location, name: str, is_encrypted: bool, identity: Path | None, scratch: Path | None, progress: Progress
) -> Iterator[Path]:
    """Yield the path of the file `name`, downloaded and decrypted if necessary, but not verified.

    `identity` is a file of age secret keys. Temporary files are kept in the directory `scratch`, by default TMPDIR,
    until the block ends. Raises LocationError, WrongKeyError, DamagedBackupError, and StartError for an invalid key.
    """
    if not is_encrypted:
        with location.local_file(name, scratch, progress) as path:
            yield path
        return
    if identity is None:
        raise MissingKeyError(f"{location.address_of(name)} is encrypted, and no secret key file was given")
    with private_file(scratch) as decrypted:
        with location.local_file(name, scratch, progress) as path:
            decrypt(path, decrypted, identity, location.address_of(name))
        yield decrypted


def listing_of_file(location: Location, name: str, reader: Reader) -> Listing:
    """Return the listing that has only the file `name`. Raises MissingSourceError, and the errors of `Reader`.

    Its date comes from its name, or else from the file system. In a bucket, it is then unknown, and 0.
    """
    address, parsed = location.address_of(name), parse_name(name)
    taken_at = parsed.taken_at if parsed else 0.0
    # A bucket reports a missing file when it is read, which needs no permission to list.
    if location.path is not None:
        if location.size_of(name) is None:
            raise MissingSourceError(f"{address} has no backups: no such file or directory")
        taken_at = taken_at or int((location.path / name).stat().st_mtime)
    is_encrypted = is_age_file(location.read_start(name, _HEAD_BYTES))
    try:
        mapped = reader.unverified(name, is_encrypted)
        with reported_as_damage(address, mapped.path):
            revision, compacted = newest_revision_in(mapped.path), compacted_revision(mapped.bbolt)
            health = SourceHealth.SOUND if is_folded(mapped.path) else SourceHealth.UNKNOWN
    except BaseException:
        reader.close()
        raise
    size_bytes = len(mapped.data)
    if is_encrypted:
        with suppress(LocationError):
            size_bytes = location.size_of(name) or size_bytes
    backup = Backup(location, name, taken_at, revision, size_bytes, is_encrypted)
    record = Record(backup.stem, backup.stem, health, 0, max(revision, compacted))
    return replace(read_listing(location, {}), backups=[backup], records=[record])
