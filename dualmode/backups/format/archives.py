"""Snapshots that another program has packed with gzip or into a ZIP archive, as k3s, Gardener and cron jobs do."""

from __future__ import annotations

import gzip
import os
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from io import BufferedIOBase
from pathlib import Path
from typing import IO, Final

from dualmode.backups.errors import DamagedBackupError, LocationError
from dualmode.backups.locations.interface import Progress
from dualmode.backups.locations.scratch import private_file
from dualmode.backups.locations.space import require_space

try:
    from lzma import LZMAError
except ImportError:  # Python can be built without it, and `zipfile` then refuses that method.
    from zlib import error as LZMAError  # type: ignore[assignment]  # noqa: N812

#: A database begins with the number of its first page, which is 0.
_GZIP_MAGIC: Final = b"\x1f\x8b"
_ZIP_MAGIC: Final = b"PK\x03\x04"
_CHUNK_BYTES: Final = 1 << 20
#: The last two are for a ZIP archive's names and offsets.
_DAMAGE: Final = (gzip.BadGzipFile, zipfile.BadZipFile, zlib.error, LZMAError, EOFError, ValueError, OverflowError)


@contextmanager
def unpacked(path: Path, address: str, scratch: Path | None, progress: Progress) -> Iterator[Path]:
    """Yield `path`, or if that is packed a temporary file with its contents, below `scratch` or else TMPDIR.

    `address` names the file in messages. Raises DamagedBackupError and LocationError.
    """
    try:
        with path.open("rb") as file:
            start = file.read(len(_ZIP_MAGIC))
    except OSError:
        start = b""  # The caller reports that when it opens the file.
    if not start.startswith((_GZIP_MAGIC, _ZIP_MAGIC)):
        yield path
        return
    with private_file(scratch) as target:
        try:
            with _contents(path, address, is_zip=start == _ZIP_MAGIC) as source:
                _copy(source, target, progress)
        except _DAMAGE as error:
            raise DamagedBackupError(f"{address} is damaged (it cannot be unpacked: {error})") from None
        except (OSError, RuntimeError) as error:  # The latter is for a password or an unknown method.
            raise LocationError(f"cannot unpack {address}: {error}") from None
        yield target


@contextmanager
def _contents(path: Path, address: str, *, is_zip: bool) -> Iterator[IO[bytes] | BufferedIOBase]:
    if not is_zip:
        with gzip.open(path) as packed:
            yield packed
        return
    with zipfile.ZipFile(path) as archive:
        # In Python 3.11, `is_dir` raises IndexError for an empty name.
        files = [one for one in archive.infolist() if not one.filename.endswith("/")]
        if len(files) != 1:
            raise LocationError(f"{address} is an archive of {len(files)} files; unpack it, and name the snapshot")
        with archive.open(files[0]) as member:
            yield member


def _copy(source: IO[bytes] | BufferedIOBase, target: Path, progress: Progress) -> None:
    with open(os.open(target, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        while chunk := source.read(_CHUNK_BYTES):
            require_space(target.parent, len(chunk), 0)
            file.write(chunk)
            progress("bytes unpacked", file.tell())
