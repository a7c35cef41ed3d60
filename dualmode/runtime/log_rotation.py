"""The rules of --enable-log-rotation. The settings and the names of rotated files are etcd's."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from dualmode.runtime.frozen import frozen

#: The keys of --log-rotation-config-json, with their defaults. The size is in MiB, and the age in days.
DEFAULTS: Final = {"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": False, "compress": False}
_TIME_FORMAT: Final = "%Y-%m-%dT%H-%M-%S.%f"


@frozen
class Rotation:
    """When a log file is rotated, and which rotated files are kept. An age or a count of 0 means no limit."""

    max_size_bytes: int
    max_age_seconds: int = 0
    max_files: int = 0
    uses_local_time: bool = False
    compresses: bool = False

    def rotated_path(self, log: Path, now: float) -> Path:
        """Return the name for `log` when it is rotated at the Unix time `now`."""
        time = datetime.fromtimestamp(now, None if self.uses_local_time else UTC)
        return log.with_name(f"{log.stem}-{time.strftime(_TIME_FORMAT)[:-3]}{log.suffix}")

    def rotation_times(self, log: Path, files: Iterable[Path]) -> dict[Path, float]:
        """Return the rotated files of `log` among `files`, each with the Unix time in its name."""
        pattern = re.compile(rf"{re.escape(log.stem)}-([\dT-]{{19}}\.\d{{3}}){re.escape(log.suffix)}(\.gz)?")
        times = {}
        for file in files:
            if found := pattern.fullmatch(file.name):
                with suppress(ValueError):
                    time = datetime.strptime(found[1], _TIME_FORMAT)
                    times[file] = time.replace(tzinfo=None if self.uses_local_time else UTC).timestamp()
        return times

    def kept(self, times: Iterable[float], now: float) -> list[float]:
        """Return the rotation times whose files are kept."""
        newest = sorted(set(times), reverse=True)[: self.max_files or None]
        return [time for time in newest if not self.max_age_seconds or now - time <= self.max_age_seconds]


def parse_rotation(text: str) -> tuple[Rotation, list[str]]:
    """Parse --log-rotation-config-json, and also return its unknown keys. Raises ValueError with etcd's message."""
    try:
        given = json.loads(text or "{}")
    except (ValueError, RecursionError) as error:
        raise ValueError(f"improperly formatted log rotation config: {error}") from None
    if not isinstance(given, dict):
        raise ValueError('invalid log rotation config: expected an object, such as {"maxsize": 100}')
    values = DEFAULTS | {key.lower(): value for key, value in given.items() if value is not None}
    for key, default in DEFAULTS.items():
        if type(values[key]) is not type(default):
            expected = "true or false" if isinstance(default, bool) else "an integer"
            raise ValueError(f"invalid log rotation config: {key} must be {expected}")
    if values["maxsize"] < 0:
        raise ValueError("invalid log rotation config: maxsize must not be negative")
    rotation = Rotation(
        max_size_bytes=(values["maxsize"] or DEFAULTS["maxsize"]) * 1024 * 1024,
        max_age_seconds=max(0, values["maxage"]) * 24 * 3600,
        max_files=max(0, values["maxbackups"]),
        uses_local_time=bool(values["localtime"]),
        compresses=bool(values["compress"]),
    )
    return rotation, [key for key in values if key not in DEFAULTS]
