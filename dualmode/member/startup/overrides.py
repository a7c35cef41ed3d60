"""The files with which an operator ends the wait of a running process.

A file works where flags do not: a waiting pod is not ready, so Kubernetes does not restart it with new ones.
"""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path

from dualmode.runtime import log

_log = log.get("member")


class Override(StrEnum):
    """The name of a file in the data directory. It takes effect once, and only if it is created during the wait."""

    #: Continue without the members that do not respond.
    START = "start-anyway"
    #: Force a new cluster although another member has a longer log.
    FORCE = "force-anyway"
    #: Join a cluster although that lacks entries of this member's log.
    JOIN = "join-anyway"

    def take(self, data_dir: Path) -> bool:
        """Delete the file, and return whether that succeeded. One that stays could take effect again."""
        try:
            (data_dir / self).unlink()
        except OSError:
            return False
        return True

    def discard(self, data_dir: Path, reason: str) -> None:
        """Delete the file, if it exists, and log the `reason` for which it has no effect."""
        if self.take(data_dir):
            _log.warning("deleted a file that has no effect", path=str(data_dir / self), reason=reason)
