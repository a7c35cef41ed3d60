"""Makes a data directory look as if a member had used it."""

from __future__ import annotations

from pathlib import Path

from dualmode import datadir
from dualmode.config.option import Mode


def add_data(directory: str) -> None:
    wal = datadir.claim(Path(directory), Mode.MEMBER) / "wal"
    wal.mkdir()
    (wal / "0.wal").touch()
