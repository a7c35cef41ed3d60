"""Find the keys of etcd's v2 API, which dualmode does not serve. There is no I/O here.

etcd keeps them only in its `.snap` files and its log. The log does not say whether a conditional request succeeded, so
a key counts as present whenever it may be.
"""

from __future__ import annotations

import json
import math
import posixpath
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any, Final

from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.errors import StorageError
from dualmode.member.state.legacy_requests import is_legacy
from dualmode.raft import EntryType
from dualmode.storage.wal import LogEntry

#: The v2 store's directory for the keys of clients.
_ROOT: Final = "/1"


def find_v2_keys(v2_store: bytes, entries: Iterable[LogEntry], commit_index: int) -> list[str]:
    """Return the keys that may exist after `entries` were applied to the serialized `v2_store`, which may be empty.

    Keys that etcd has numbered itself are represented by their directory. Raises StorageError for invalid data.
    """
    try:
        root = json.loads(v2_store)["Root"]["Children"].get("1") if v2_store else None
        keys = _Keys(dict(_leaves(root)) if root else {})
        for entry in entries:
            if entry.type == EntryType.NORMAL and is_legacy(entry.data):
                keys.apply(etcdserverpb.Request.FromString(entry.data), entry.index <= commit_index)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, DecodeError) as error:
        raise StorageError(f"cannot read etcd's v2 store: {error!r}") from None
    return keys.names()


def _leaves(node: dict[str, Any]) -> Iterator[tuple[str, float]]:
    """Yield the path of each key at or below `node`, and the Unix time at which it expires."""
    if node["Children"] is None:
        expiry = datetime.fromisoformat(node["ExpireTime"])
        yield node["Path"], expiry.timestamp() if expiry.year > 1 else math.inf
        return
    for child in node["Children"].values():
        yield from _leaves(child)


class _Keys:
    """The paths that may have a value, each with the latest Unix time at which it expires."""

    def __init__(self, expiry_times: dict[str, float]) -> None:
        self._expiry_times = expiry_times
        self._expired_until = 0.0

    def names(self) -> list[str]:
        live = (path for path, expires_at in self._expiry_times.items() if expires_at > self._expired_until)
        return sorted(path.removeprefix(_ROOT) for path in live)

    def apply(self, request: Any, is_committed: bool) -> None:
        # The library returns `bytes` for a string that is not valid UTF-8.
        text = request.Path.decode(errors="replace") if isinstance(request.Path, bytes) else request.Path
        path, times = posixpath.normpath(text) + ("/" if request.Method == "POST" else ""), self._expiry_times
        is_certain = is_committed and not (request.PrevValue or request.PrevIndex or request.HasField("PrevExist"))
        if request.Method == "SYNC" and is_committed:
            self._expired_until = request.Time / 1e9
        elif not path.startswith(f"{_ROOT}/"):
            return
        elif request.Method in ("PUT", "POST") and not request.Dir:
            expires_at = request.Expiration / 1e9 or math.inf
            is_replaced = is_certain and request.Method == "PUT"
            times[path] = expires_at if is_replaced else max(expires_at, times.get(path, 0.0))
        elif request.Method == "DELETE" and is_certain:
            times.pop(path, None)
            if request.Recursive:
                self._expiry_times = {one: time for one, time in times.items() if not one.startswith(f"{path}/")}
