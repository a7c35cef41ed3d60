"""Does: keeps the collector of cycles out of the way: of a start, which is mostly imports, and of a server at work."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dualmode.runtime.lazy_imports import lazily

#: Objects made before the collector of cycles looks at the youngest: the hot path makes no cycles, so it finds nothing.
COLLECTOR_THRESHOLD: Final = 50_000

#: What libraries import for uses that a server may never make of them: they get it when they do.
_SELDOM_USED: Final = (
    "asyncio",
    "bz2",
    "calendar",
    "hmac",
    "idna",
    "lzma",
    "secrets",
    "ssl",
    "tempfile",
    "uuid",
    "google.protobuf.internal.python_message",
    "google.protobuf.text_format",
)


@contextmanager
def quick_imports(*unwanted: str) -> Iterator[None]:
    """For the imports of the block. The collector is off: it would walk over all that they make, again and again, and
    find nothing to free. Packages that are `unwanted` look as if they were not installed: structlog loads rich
    wherever it is, for tracebacks that a log in JSON does not have."""
    was_enabled = gc.isenabled()
    hidden = {name: None for name in unwanted if name and name not in sys.modules}
    later = {name: lazily(name) for name in _SELDOM_USED if name not in sys.modules}
    gc.disable()
    sys.modules.update(hidden | later)  # type: ignore[arg-type]
    try:
        yield
    finally:
        for name, stand_in in (hidden | later).items():
            if sys.modules.get(name) is stand_in:
                del sys.modules[name]
        if was_enabled:
            _count_as_old()
            gc.enable()


def _count_as_old() -> None:
    """What was imported stays. As new objects the collector would look at all of it at once when it is back."""
    if not gc.get_freeze_count():  # else what the program has frozen would thaw
        gc.freeze()
        gc.unfreeze()


def freeze_memory() -> None:
    """For a process that is a server and nothing else: what its start made stays for ever, so the collector need not
    look at it again, and may look less often at the rest, since the hot path makes no cycles."""
    gc.freeze()
    gc.set_threshold(COLLECTOR_THRESHOLD, 20, 50)
