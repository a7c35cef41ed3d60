"""Import libraries when they are first used, because imports are most of a server's start-up time.

    if TYPE_CHECKING:
        import httpx
    else:
        httpx = lazily("httpx")

Use this for a library that a server may never need and that many functions of a module use. If only one function uses
it, import it there.

Importing a large library takes longer than a heartbeat interval. Code that first needs one while the server is running
awaits `import_in_thread` beforehand.
"""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import Any


class _LazyModule(ModuleType):
    """A stand-in that imports the real module on first attribute access."""

    def __getattr__(self, name: str) -> Any:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        found = getattr(import_module(self.__name__), name)
        setattr(self, name, found)
        return found


async def import_in_thread(name: str) -> None:
    """Import the module `name` without blocking the event loop, unless it is already imported."""
    if name not in sys.modules:
        import trio  # The clients use this module too, and may not have trio.

        await trio.to_thread.run_sync(import_module, name)


def lazily(name: str) -> ModuleType:
    """Return a stand-in for the module `name` that imports it on first use."""
    return _LazyModule(name)


def skip_httpx_command_line() -> None:
    """Keep httpx from loading its command line, which takes 2 MB wherever click, rich and Pygments are installed."""
    modules: dict[str, Any] = sys.modules
    modules.setdefault("httpx._main", None)  # This makes the import fail, which httpx expects without those packages.


def import_structlog_alone() -> None:
    """Import structlog without asyncio, rich and Twisted, which take three times as long as structlog itself.

    It needs asyncio only in its `async` methods, and the others for optional features. Only for a process that does
    nothing but run a server.
    """
    # structlog creates a log record as it is imported, which from Python 3.12 on asks asyncio for the current task.
    vars(import_module("logging"))["logAsyncioTasks"] = False
    modules: dict[str, Any] = sys.modules
    stand_ins = {"asyncio": lazily("asyncio"), "rich": None, "twisted": None}
    added = [name for name in stand_ins if name not in modules]
    modules.update({name: stand_ins[name] for name in added})
    try:
        import_module("structlog")
    finally:
        for name in added:
            if modules[name] is stand_ins[name]:
                del modules[name]
