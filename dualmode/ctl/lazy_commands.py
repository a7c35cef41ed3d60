"""Does: imports a command when somebody asks for it: scripts run one, and run it often."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module

from dualmode.ctl.command_line.commands import Command
from dualmode.runtime.garbage_collection import collector_paused


class LazyCommands(Mapping[str, Command]):
    """Commands by name, each imported on first use so that a single command starts quickly."""

    def __init__(self, places: dict[str, str]) -> None:
        """Map each command name to its module in `ctl.commands` and its attribute there, such as `keys.PUT`."""
        self._places = places

    def __getitem__(self, name: str) -> Command:
        module, attribute = self._places[name].split(".")
        with collector_paused():
            found: Command = getattr(import_module(f"dualmode.ctl.commands.{module}"), attribute)
        return found

    def __iter__(self) -> Iterator[str]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)
