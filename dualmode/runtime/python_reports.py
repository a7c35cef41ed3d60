"""Redirection into the log of what Python and libraries would otherwise print to the standard error as plain text."""

from __future__ import annotations

import logging
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dualmode.runtime import log


@contextmanager
def logged() -> Iterator[None]:
    """Log warnings, records of the `logging` module, and uncaught exceptions in threads and finalizers."""
    before = warnings.showwarning, logging.lastResort, threading.excepthook, sys.unraisablehook
    warnings.showwarning, logging.lastResort = _log_warning, _Handler(logging.WARNING)
    threading.excepthook = sys.unraisablehook = _log_uncaught
    try:
        yield
    finally:
        warnings.showwarning, logging.lastResort, threading.excepthook, sys.unraisablehook = before


def _log_warning(
    message: Warning | str, category: type[Warning], filename: str, lineno: int, file: Any = None, line: Any = None
) -> None:
    log.get("python").warning(str(message), category=category.__name__, source=log.location(filename, lineno))


def _log_uncaught(report: Any) -> None:
    if report.exc_type is not SystemExit:
        log.get("python").error("a thread or finalizer failed; please report it", exc_info=report.exc_value)


class _Handler(logging.Handler):
    """The handler for records of libraries that use the `logging` module."""

    def emit(self, record: logging.LogRecord) -> None:
        logger = log.get(record.name)
        write = logger.error if record.levelno >= logging.ERROR else logger.warning
        write(record.getMessage(), exc_info=record.exc_info[1] if record.exc_info else None)
