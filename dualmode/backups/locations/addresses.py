"""Interpret the path or URL that a user gives for backups."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from dualmode.backups.errors import LocationError
from dualmode.backups.format.names import ENCRYPTED_SUFFIX
from dualmode.backups.locations.directory import Directory
from dualmode.backups.locations.interface import Location
from dualmode.errors import StartError
from dualmode.runtime.installation import install_command
from dualmode.storage.bbolt.files import refuse_pipe

_URL: Final = re.compile(r"([A-Za-z][A-Za-z0-9+]*)://([^/]*)/*(.*?)/*", re.DOTALL)
_SCHEMES: Final = ("s3", "gs", "az")
#: The start of a URL with a typing error, and rclone's or scp's form of a remote path.
_MISTYPED: Final = re.compile(r"(?i)\W*(s3a?|gs|gcs|az|azure|https?)(:|\W?//)|[^/]*://")
_REMOTE: Final = re.compile(r"[A-Za-z][A-Za-z0-9+]*:|[\w.@-]+:/")
_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def open_location(text: str, reserve_bytes: int | None = None) -> Location:
    """Return the directory, or the `s3://`, `gs://` or `az://` location, that `text` names. Raises StartError."""
    url = _URL.fullmatch(text)
    if url is None:
        return Directory(_local_path(text), reserve_bytes)
    scheme, bucket, prefix = url[1].lower(), url[2], url[3]
    if scheme not in _SCHEMES:
        raise StartError(f"backups cannot be stored at {scheme}:// URLs; use a directory, s3://, gs:// or az://")
    if not _BUCKET.fullmatch(bucket):  # The text is not repeated, because it may contain a password.
        raise StartError(f"expected {scheme}://BUCKET/PREFIX; endpoints and credentials belong in the environment")
    try:
        from dualmode.backups.locations.bucket import Bucket
    except ImportError:
        raise StartError(f"{scheme}:// locations need the package obstore: {install_command('obstore')}") from None
    return Bucket(scheme, bucket, prefix)


def _local_path(text: str) -> Path:
    """Return the path `text`. Raises StartError if it looks like a URL, whose backups would stay on this machine."""
    if not text.startswith(("/", "./", "../")) and (
        _MISTYPED.match(text) or (_REMOTE.match(text) and not os.path.exists(text))
    ):
        raise StartError(  # The text is not repeated, because it may contain a password.
            "the location looks like a mistyped URL: expected s3://BUCKET/PREFIX, gs:// or az://. If it is a local "
            "path, start it with ./"
        )
    return Path(text)


def open_source(text: str) -> tuple[Location, str]:
    """Return the location that `text` names and "", or the location and the name of its file.

    What is stored there decides. If nothing is known to be, a path counts as a file, and so does a URL that ends like
    the name of a backup: a missing file must not pass for a location without backups.
    Raises StartError, LocationError and StorageError.
    """
    location, url = open_location(text), _URL.fullmatch(text)
    if path := location.path:
        refuse_pipe(path)
        return (location, "") if os.path.isdir(path) else (Directory(path.parent), path.name)
    parent, _, name = text.rpartition("/")
    if not (url and url[3] and name):
        return location, ""
    is_file = name.lower().endswith((".db", ENCRYPTED_SUFFIX))
    try:
        if location.sizes():
            return location, ""
    except LocationError:
        if not is_file:  # Reading a file needs no permission to list.
            raise
    with suppress(LocationError):  # The credentials may be limited to the prefix.
        is_file = is_file or bool(open_location(parent).size_of(name))
    return (open_location(parent), name) if is_file else (location, "")
