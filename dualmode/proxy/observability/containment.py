"""Containment of bugs in the work for one client, where a task that serves all clients does that work."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from dualmode.runtime import log

_log = log.get("proxy")


@contextmanager
def contained() -> Iterator[None]:
    """Log and suppress an exception, which would otherwise stop the proxy or skip the clients that come next."""
    try:
        yield
    except Exception:
        _log.exception("a call failed; this is a bug in dualmode, please report it")
