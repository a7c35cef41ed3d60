"""Backups in Amazon S3 or a compatible server, Google Cloud Storage or Azure Blob Storage, through obstore.

The large providers show an object only when it is complete. A server that stores objects as files can be left with half
of one, and may even report the final size while it is still writing. So an empty `uploading` marker precedes each
upload, and hides the backup until the server has confirmed it. The marker is then deleted or, if the credentials may
not delete, overruled by an `uploaded` marker. Backups that another tool has copied into the bucket need no marker.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from obstore.exceptions import BaseError
from obstore.store import AzureStore, GCSStore, S3Store

from dualmode.backups.bucket_errors import check_variables, explain
from dualmode.backups.errors import LocationError
from dualmode.backups.interface import ABANDONED_SECONDS, Progress
from dualmode.backups.names import parse_name
from dualmode.errors import StartError

if TYPE_CHECKING:
    from obstore.store import RetryConfig

_STORES: Final[dict[str, type[S3Store | GCSStore | AzureStore]]] = {"s3": S3Store, "gs": GCSStore, "az": AzureStore}
#: The size of one part of an upload. S3 requires at least 5 MiB.
_PART_BYTES: Final = 8 << 20
#: The most parts that S3 and Google Cloud Storage accept for one object.
_MAX_PARTS: Final = 10_000
_CONCURRENT_PARTS: Final = 3
#: obstore's default is to retry for 3 minutes, in silence.
_RETRIES: Final[RetryConfig] = {
    "max_retries": 5,
    "retry_timeout": timedelta(seconds=60),
    "backoff": {"init_backoff": timedelta(seconds=0.2), "max_backoff": timedelta(seconds=5), "base": 3},
}
_DOWNLOAD_CHUNK_BYTES: Final = 1 << 20
#: obstore's default is 30 s for a whole request, which no large download meets. These are given as settings of the
#: store, because `client_options` would replace the client settings in the environment.
_TIMEOUTS: Final[Any] = {"timeout": "24h", "read_timeout": "60s"}
#: A server can be silent for minutes while it joins the parts of an upload, and a repeated request would then fail.
_UPLOAD_TIMEOUTS: Final[Any] = _TIMEOUTS | {"read_timeout": "10min"}
_MARKER: Final = re.compile(r"upload(?:ing|ed)-([0-9]+)-bytes-(.+)")


def _marker(state: Literal["uploading", "uploaded"], size_bytes: int, name: str) -> str:
    return f"{state}-{size_bytes}-bytes-{name}"


def _unconfirmed(objects: Iterable[str]) -> set[str]:
    """Return the names of the backups that have an `uploading` marker and no `uploaded` marker."""
    markers = list(filter(None, map(_MARKER.fullmatch, objects)))
    return {marker[2] for marker in markers} - {marker[2] for marker in markers if marker[0].startswith("uploaded")}


class Bucket:
    """A `Location` in an object store. Credentials and endpoints come from the provider's environment variables."""

    def __init__(self, scheme: str, bucket: str, prefix: str) -> None:
        """Raise StartError if the prefix or the provider's settings are invalid."""
        self.path: Path | None = None
        self._scheme = scheme
        self._url = f"{scheme}://{bucket}/{prefix}".removesuffix("/")
        if problem := check_variables(scheme, os.environ):
            raise StartError(f"cannot use {self}: {problem}")
        try:
            self._store, self._upload_store = (
                _STORES[scheme](bucket, prefix=prefix or None, config=timeouts, retry_config=_RETRIES)
                for timeouts in (_TIMEOUTS, _UPLOAD_TIMEOUTS)
            )
        except (BaseError, ValueError) as error:
            raise StartError(f"cannot use {self}: {explain(scheme, str(error))}") from None

    def __str__(self) -> str:
        return self._url

    def address_of(self, name: str) -> str:
        return f"{self}/{name}"

    def sizes(self) -> dict[str, int]:
        sizes = self._objects()
        hidden = _unconfirmed(sizes)
        return {name: size for name, size in sizes.items() if parse_name(name) and name not in hidden}

    def _objects(self) -> dict[str, int]:
        with self._translated(f"list the backups in {self}"):
            # obstore requests every page of the listing.
            return {found["path"]: found["size"] for found in self._store.list_with_delimiter()["objects"]}

    def read_start(self, name: str, size_bytes: int) -> bytes:
        with self._translated(f"read {self.address_of(name)}"):
            return bytes(next(self._store.get(name).stream(size_bytes), b""))[:size_bytes]

    @contextmanager
    def local_file(self, name: str, scratch: Path | None, progress: Progress) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(prefix="dualmode-", dir=scratch) as directory:
            path = Path(directory) / name
            with open(path, "wb") as file:
                for chunk in self._chunks(name):
                    file.write(chunk)
                    progress("bytes downloaded", file.tell())
            yield path

    def _chunks(self, name: str) -> Iterator[bytes]:
        with self._translated(f"download {self.address_of(name)}"):
            # obstore resumes an interrupted response, and fails if it cannot.
            yield from self._store.get(name).stream(_DOWNLOAD_CHUNK_BYTES)

    def store(self, source: Path, name: str, progress: Progress) -> None:
        size_bytes = source.stat().st_size
        part_bytes = max(_PART_BYTES, -(-size_bytes // _MAX_PARTS))
        operation = f"upload {self.address_of(name)}"
        with open(source, "rb") as file, self._translated(operation):

            def parts() -> Iterator[bytes]:
                while part := file.read(part_bytes):
                    yield part
                    progress("bytes uploaded", file.tell())

            self._store.put(_marker("uploading", size_bytes, name), b"")
            self._upload_store.put(name, parts(), chunk_size=part_bytes, max_concurrency=_CONCURRENT_PARTS)
        objects = self._objects()
        if objects.get(name) != size_bytes:
            raise LocationError(f"cannot {operation}: the server accepted it but does not list it; check the server")
        try:
            # An interrupted attempt at the same name may have declared another size.
            for marker in filter(None, map(_MARKER.fullmatch, objects)):
                if marker[2] == name:
                    self.delete(marker[0])
        except LocationError:
            with self._translated(operation):
                self._store.put(_marker("uploaded", size_bytes, name), b"")

    def delete(self, name: str) -> None:
        with self._translated(f"delete {self.address_of(name)}"):
            self._store.delete(name)

    def remove_abandoned(self, now: float) -> None:
        with suppress(LocationError):
            sizes = self._objects()
            unconfirmed = _unconfirmed(sizes)
            # In this order `uploaded` markers go last, so that an interruption hides no backup.
            for marker in filter(None, map(_MARKER.fullmatch, sorted(sizes, reverse=True))):
                declared_bytes, name = int(marker[1]), marker[2]
                parsed = parse_name(name)
                if parsed and not parsed.extra_suffix and now - parsed.taken_at > ABANDONED_SECONDS:
                    if name in unconfirmed and sizes.get(name, declared_bytes) != declared_bytes:
                        self.delete(name)
                    self.delete(marker[0])

    @contextmanager
    def _translated(self, operation: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise LocationError(f"cannot {operation}: {explain(self._scheme, str(error))}") from None
        except BaseException as error:
            # obstore does not export the class of a Rust panic, which is not an Exception.
            if type(error).__name__ != "PanicException":
                raise
            raise LocationError(f"cannot {operation}: {explain(self._scheme, str(error))}") from None
