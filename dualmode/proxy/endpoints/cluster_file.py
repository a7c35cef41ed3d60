"""Does: what a proxy remembers of its cluster across restarts: `<data-dir>/proxy/cluster`.

JSON as etcd's own proxy wrote it, `{"PeerURLs": [...]}`, with the client URLs beside, which cluster it is, and by what
names the operator had it served. It is used when nobody else says where the members are, and replaced as a whole, so
that a crash leaves the old or the new one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from dualmode.errors import StartError, StorageError
from dualmode.runtime import platform
from dualmode.urls import Url, parse_url


@dataclass(frozen=True, slots=True)
class KnownCluster:
    """Where the members were served when they were last heard of."""

    peer_urls: tuple[Url, ...] = ()
    client_urls: tuple[Url, ...] = ()
    #: 0: nobody has said.
    cluster_id: int = 0
    #: What was named when this was learned: the id is that of whoever serves under these names.
    named: tuple[str, ...] = ()


class ClusterFile:
    """One file. Reading and writing block for a moment: a proxy does it at its start and when members change."""

    def __init__(self, proxy_dir: Path, *, is_enabled: bool = True, is_writable: bool = True) -> None:
        self.path = proxy_dir / "cluster"
        self._is_readable = is_enabled
        self._is_writable = is_enabled and is_writable
        self._written: KnownCluster | None = None

    def read(self) -> KnownCluster:
        """What is known; nothing when there is no file. Raises StartError for one that is damaged."""
        if not self._is_readable:
            return KnownCluster()
        try:
            fields = json.loads(self.path.read_bytes())
            known = KnownCluster(
                _urls(fields.get("PeerURLs")),
                _urls(fields.get("ClientURLs")),
                int(fields.get("ClusterID", "0"), 16),
                tuple(map(str, fields.get("Named", ()))),
            )
        except FileNotFoundError:
            return KnownCluster()
        except (OSError, ValueError, AttributeError, TypeError, RecursionError) as error:
            raise StartError(f"{self.path} is not a valid cluster file: {error}; remove it") from None
        self._written = known
        return known

    def write(self, known: KnownCluster) -> None:
        """Remembers, if it is new. Raises StorageError."""
        if known == self._written or not self._is_writable:
            return
        making = self.path.with_name("cluster.bak")
        fields = {
            "PeerURLs": [*map(str, known.peer_urls)],
            "ClientURLs": [*map(str, known.client_urls)],
            "ClusterID": f"{known.cluster_id:x}",
            "Named": list(known.named),
        }
        try:
            descriptor = os.open(making, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            with os.fdopen(descriptor, "w") as file:
                file.write(json.dumps(fields))
                file.flush()
                platform.sync_file(file.fileno())
            making.replace(self.path)
        except OSError as error:
            raise StorageError(f"cannot write {self.path}: {error.strerror}") from error
        self._written = known


def _urls(texts: Sequence[str] | None) -> tuple[Url, ...]:
    return tuple(parse_url(text) for text in texts or ())
