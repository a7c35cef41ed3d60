"""The objects of this process that SIGHUP reloads: log files and TLS files.

A signal concerns the whole process, so the set is global. It holds its members weakly and does not own them.
"""

from __future__ import annotations

from typing import Final, Protocol
from weakref import WeakKeyDictionary


class Reloadable(Protocol):
    """An object that holds an open file or the contents of one."""

    def reload(self) -> None:
        """Open the files again. If that fails, log the error and keep the previous state."""


#: An ordered set. Log files are opened first, so reports about the others go to the new log.
_registered: Final[WeakKeyDictionary[Reloadable, None]] = WeakKeyDictionary()


def register(reloadable: Reloadable) -> None:
    """Include an object in `reload_all` for as long as it exists."""
    _registered[reloadable] = None


def reload_all() -> None:
    """Reload all registered objects, oldest first."""
    for reloadable in list(_registered):
        reloadable.reload()
