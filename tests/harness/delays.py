"""Fixed delays for the syncs of any program, and for packets between hosts. They need `cc` and Linux 5.19."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path


class Delays:
    """The program in delay.c, which is built in `directory`, and its current delays."""

    def __init__(self, directory: Path, sync_ms: float = 0) -> None:
        """Raises `OSError` or `CalledProcessError` if this machine cannot delay syncs."""
        self._program, self._control = str(directory / "delay"), directory / "control"
        subprocess.run(["cc", "-O2", "-pthread", Path(__file__).with_name("delay.c"), "-o", self._program], check=True)
        self._control.touch()
        self.set(0, sync_ms)
        subprocess.run([*self.command("disk"), "true"], check=True)

    def set(self, round_trip_ms: float, sync_ms: float) -> None:
        """Set the round-trip time between any two hosts, and the duration of a sync."""
        with self._control.open("r+b") as control:  # The program has mapped the file, so it must not be truncated.
            control.write(struct.pack("qq", int(round_trip_ms * 500), int(sync_ms * 1000)))

    def command(self, mode: str) -> tuple[str, ...]:
        """Return the start of the command line for one of the modes that delay.c lists."""
        return self._program, mode, str(self._control)
