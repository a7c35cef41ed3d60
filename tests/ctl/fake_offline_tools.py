"""A stand-in for the operations on data directories."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dualmode.ctl.program import main


@dataclass
class Loaded:
    records: int = 3
    lost_leases: set[int] = field(default_factory=lambda: {10})

    @dataclass
    class _State:
        revision: int = 8

    state: Any = field(default_factory=_State)


@dataclass
class Imported:
    loaded: Loaded = field(default_factory=Loaded)
    member_id: int = 0xAB
    cluster_id: int = 0xCD
    waiting_entries: int = 5
    members: int = 3
    v2_keys: tuple[str, ...] = ()
    cluster_version: str = "3.6.0"


class FakeOfflineTools:
    """A fake of the offline tools that records its arguments."""

    def __init__(self, error: Exception | None = None) -> None:
        self.source: Path | None = None
        self.plan: dict[str, Any] = {}
        self.directories: tuple[Any, ...] = ()
        self._error = error

    def restore(self, source: Path, progress: Any, **plan: Any) -> Loaded:
        if self._error:
            raise self._error
        self.source, self.plan = source, plan
        return Loaded()

    def import_data_dir(self, *arguments: Any) -> Imported:
        self.directories = arguments[:4]
        return Imported()

    def run(self, *arguments: str) -> int:
        return main(["snapshot", *arguments], lambda: self, "dualmode", usage_code=2)
