"""Does: libraries that are imported when they are first used, since imports are most of a member's start.

    if TYPE_CHECKING:
        import httpx
    else:
        httpx = lazily("httpx")

For what a server may never need. A function that needs a library alone imports it itself.

A large one takes longer to import than a leader has between two heartbeats. Who comes to need it while clients are
served awaits `import_aside` first.
"""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import Any


class _Lazy(ModuleType):
    """Stands for a module until somebody asks for something in it."""

    def __getattr__(self, name: str) -> Any:
        if sys.modules.get(self.__name__) is self:  # see `garbage_collection`
            del sys.modules[self.__name__]
        found = getattr(import_module(self.__name__), name)
        setattr(self, name, found)
        return found


async def import_aside(name: str) -> None:
    """Imports a module in a thread, while the loop goes on; does nothing where that was done before."""
    if name not in sys.modules:
        import trio  # which not every program has that imports lazily

        await trio.to_thread.run_sync(import_module, name)


def lazily(name: str) -> ModuleType:
    """What stands for the module `name`."""
    return _Lazy(name)
