"""The file `<data-dir>/proxy/cluster`, in which a proxy stores what it knows about its cluster across restarts.

The format extends that of etcd's v2 proxy, `{"PeerURLs": [...]}`, with the client URLs, the cluster ID and the
configured endpoints. The file is replaced atomically, so a crash leaves either the old or the new version.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from dualmode.errors import StartError, StorageError
from dualmode.runtime.directories import write_durably
from dualmode.urls import Url, parse_url


@dataclass(frozen=True, slots=True)
class KnownCluster:
    """The last known addresses and ID of a cluster."""

    peer_urls: tuple[Url, ...] = ()
    client_urls: tuple[Url, ...] = ()
    #: 0 if unknown.
    cluster_id: int = 0
    #: The endpoints that were configured at the time. The other fields apply only while these stay the same.
    named: tuple[str, ...] = ()


class ClusterFile:
    """The cluster file. Access blocks briefly, which is acceptable at start-up and when the membership changes."""

    def __init__(self, proxy_dir: Path, *, is_enabled: bool = True, is_writable: bool = True) -> None:
        self.path = proxy_dir / "cluster"
        self._is_readable = is_enabled
        self._is_writable = is_enabled and is_writable
        self._written: KnownCluster | None = None

    def read(self) -> KnownCluster:
        """Return the stored cluster, or an empty one if there is no file. Raises StartError if the file is damaged."""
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
        """Store `known` if it has changed. Raises StorageError."""
        if known == self._written or not self._is_writable:
            return
        fields = {
            "PeerURLs": [*map(str, known.peer_urls)],
            "ClientURLs": [*map(str, known.client_urls)],
            "ClusterID": f"{known.cluster_id:x}",
            "Named": list(known.named),
        }
        try:
            write_durably(self.path, json.dumps(fields), 0o600)
        except OSError as error:
            raise StorageError(f"cannot write {self.path}: {error.strerror}") from error
        self._written = known


def _urls(texts: Sequence[str] | None) -> tuple[Url, ...]:
    return tuple(parse_url(text) for text in texts or ())
