"""The free space that backups leave on every disk to which they write, because a member may be using it too."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.backups.errors import DiskFullError
from dualmode.runtime import platform
from dualmode.storage.disk_space import free_bytes

#: The smaller of these applies. That is at least twice the space below which a member refuses writes.
_RESERVE_BYTES: Final = 1 << 30
_RESERVE_DIVISOR: Final = 5


def require_space(directory: Path, size_bytes: int) -> None:
    """Raise DiskFullError unless `size_bytes` more in `directory` leave the reserve free. Raises OSError too."""
    status = platform.disk_status(directory)
    reserve_bytes = min(_RESERVE_BYTES, status.f_blocks * status.f_frsize // _RESERVE_DIVISOR)
    missing_bytes = size_bytes + reserve_bytes - free_bytes(status)
    if missing_bytes > 0:
        raise DiskFullError(
            f"cannot write to {directory}: the disk is nearly full, and backups leave {reserve_bytes / 1e6:.0f} MB of "
            "it for a member; free some space, or shorten --keep-changes or --keep",
            directory.stat().st_dev,
            missing_bytes,
        )
