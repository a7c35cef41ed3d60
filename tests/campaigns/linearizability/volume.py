"""A file system whose power can be cut: ext4 on a loop device. It needs root."""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
from pathlib import Path
from typing import Final

_SIZE_BYTES: Final = 4 << 30
#: EXT4_IOC_SHUTDOWN, and its argument for stopping without writing any data or the journal.
_SHUT_DOWN: Final = 0x8004587D
_WITHOUT_FLUSH: Final = struct.pack("I", 2)


class Volume:
    """A new file system that is mounted at `directory`. Its image stays beside that directory."""

    def __init__(self, directory: Path, size_bytes: int = _SIZE_BYTES) -> None:
        self._directory, self._image = directory, directory.with_suffix(".img")
        with self._image.open("xb") as image:
            image.truncate(size_bytes)
        # Root could otherwise write to blocks that count as used.
        subprocess.run(["mkfs.ext4", "-q", "-T", "default", "-m", "0", self._image], check=True)
        self._mount()

    def cut_power(self) -> None:
        """Lose everything that has not reached the device. No process may have a file open."""
        descriptor = os.open(self._directory, os.O_RDONLY)
        try:
            if os.fstat(descriptor).st_dev == self._image.stat().st_dev:
                raise RuntimeError(f"{self._directory} is not mounted, so this would stop the machine's file system")
            fcntl.ioctl(descriptor, _SHUT_DOWN, _WITHOUT_FLUSH)
        finally:
            os.close(descriptor)
        self.close()
        self._mount()

    def close(self) -> None:
        """Unmount the file system, and remove its directory."""
        subprocess.run(["umount", self._directory], check=True)
        # This also unmounts it in the namespaces that other tests have created meanwhile, which would keep it in use.
        self._directory.rmdir()

    def _mount(self) -> None:
        self._directory.mkdir()
        subprocess.run(["mount", "-o", "loop", self._image, self._directory], check=True)
