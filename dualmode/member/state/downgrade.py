"""The state of a cluster downgrade, following etcd 3.6.

A downgrade targets the previous minor version and is enabled through the log. The leader may then lower the cluster
version, and members of that version may join. It ends when all members run the target version, or when it is cancelled.
"""

from __future__ import annotations

import json
import re
from typing import Final

from dualmode import errors
from dualmode.member.state.buckets import BucketRows

_BUCKET: Final = b"cluster"
_ROW: Final = b"downgrade"
#: X.Y, or X.Y.Z with optional semantic-version suffixes.
_VERSION: Final = re.compile(r"(\d{1,9})\.(\d{1,9})(?:\.\d{1,9}(?:-[0-9A-Za-z.-]*)?(?:\+[0-9A-Za-z.+-]*)?)?", re.ASCII)


def parse_version(text: str) -> tuple[int, int]:
    """Return (major, minor) of a version string. Raises WRONG_DOWNGRADE_VERSION_FORMAT."""
    match = _VERSION.fullmatch(text)
    if match is None:
        raise errors.WRONG_DOWNGRADE_VERSION_FORMAT
    return int(match[1]), int(match[2])


def short_version(version: str) -> str:
    """Return the major and minor part of a version, such as "3.6" for "3.6.0"."""
    return ".".join(version.split(".")[:2])


def check_target(target: tuple[int, int], cluster_version: str | None, is_enabled: bool) -> None:
    """Check that a downgrade to `target` may start.

    Raises CLUSTER_VERSION_UNAVAILABLE, INVALID_DOWNGRADE_TARGET or DOWNGRADE_IN_PROCESS.
    """
    if cluster_version is None:
        raise errors.CLUSTER_VERSION_UNAVAILABLE
    major, minor = parse_version(cluster_version)
    if target != (major, minor - 1):
        raise errors.INVALID_DOWNGRADE_TARGET
    if is_enabled:
        raise errors.DOWNGRADE_IN_PROCESS


class Downgrade:
    """The current downgrade, persisted in etcd's `cluster` bucket."""

    def __init__(self, rows: BucketRows) -> None:
        self._rows = rows
        self.is_enabled = False
        #: For example "3.5.0". Empty if no downgrade is in progress.
        self.target_version = ""
        self.load()

    def load(self) -> None:
        """Read the downgrade from the store, at start-up or after a snapshot."""
        stored = self._rows.bucket_get(_BUCKET, _ROW)
        fields = json.loads(stored) if stored else {}
        self.is_enabled = bool(fields.get("enabled", False))
        self.target_version = str(fields.get("target-version", ""))

    def set(self, is_enabled: bool, target_version: str) -> None:
        """Apply an entry that starts or ends a downgrade."""
        self.is_enabled = is_enabled
        self.target_version = target_version if is_enabled else ""
        fields = {"target-version": self.target_version, "enabled": is_enabled}
        self._rows.bucket_put(_BUCKET, _ROW, json.dumps(fields, separators=(",", ":")).encode())
