"""Aggressive normalization of request paths, for guards that restrict paths.

Servers unescape a path, resolve `.` and `..` and merge slashes before routing, with or without redirects. A guard must
therefore check the path that could result. It may restrict too much but never too little, so nested escapes are decoded
too and case is ignored.
"""

from __future__ import annotations

import posixpath
from typing import Final
from urllib.parse import unquote_to_bytes

_ROUNDS: Final = 8


def resolved(path: bytes) -> bytes:
    """Return the fully normalized, lower-case path of a request target, without its query."""
    path = path.partition(b"?")[0]
    if path.startswith(b"/") and not any(mark in path for mark in (b"%", b"//", b"/.", b"\\", b";")):
        return path.lower()
    if b"://" in path and not path.startswith(b"/"):  # absolute form: http://host/path
        path = path.partition(b"://")[2].partition(b"/")[2]
    for _ in range(_ROUNDS):
        undone = unquote_to_bytes(path)
        if undone == path:
            break
        path = undone
    return posixpath.normpath(b"/" + path.replace(b"\\", b"/").lstrip(b"/")).lower()
