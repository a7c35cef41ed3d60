"""The free space that backups leave on every disk to which they write, because a member may be using it too."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.backups.errors import DiskFullError
from dualmode.backups.locations.scratch import PRIVATE_PREFIX, SCRATCH_PREFIX
from dualmode.runtime import platform
from dualmode.storage.disk_space import free_bytes

#: By default, the smaller of these applies. That is at least twice the space below which a member refuses writes.
_RESERVE_BYTES: Final = 1 << 30
_RESERVE_DIVISOR: Final = 5
#: The size of a backup is not known in advance, but a lower reserve is no remedy if it yields less than this.
_USEFUL_BYTES: Final = 500_000


def require_space(directory: Path, size_bytes: int, reserve_bytes: int | None) -> None:
    """Raise DiskFullError unless `size_bytes` more in `directory` leave the reserve free. Raises OSError too.

    A `reserve_bytes` of None selects the default for that disk.
    """
    status = platform.disk_status(directory)
    if reserve_bytes is None:
        reserve_bytes = min(_RESERVE_BYTES, status.f_blocks * status.f_frsize // _RESERVE_DIVISOR)
    available_bytes = free_bytes(status)
    missing_bytes = size_bytes + reserve_bytes - available_bytes
    if missing_bytes <= 0:
        return
    name, remedy = describe_full(directory)
    message = f"cannot write to {name}: the disk is nearly full, with {available_bytes / 1e6:,.0f} MB free; {remedy}"
    if size_bytes + _USEFUL_BYTES <= available_bytes:
        message += (
            f". Backups leave {reserve_bytes / 1e6:,.0f} MB free for a member; if no member runs on this disk, set "
            "--reserve-bytes 0"
        )
    raise DiskFullError(message, directory.stat().st_dev, missing_bytes)


def describe_full(directory: Path) -> tuple[Path, str]:
    """Return the directory that the operator chose, of which `directory` may be a temporary part, and the remedy."""
    if directory.parent.name.startswith(PRIVATE_PREFIX):
        return directory.parents[1], "free some space, or set TMPDIR to a directory on another disk"
    name = directory.parent if directory.name.startswith(SCRATCH_PREFIX) else directory
    return name, "free some space"
