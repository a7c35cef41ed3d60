"""The check that the simulated program logs no traceback, which it does for a bug that it survives."""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from typing import Any

import structlog

from tests.sim.trace import Violation

#: The text of the errors with which the disk of a crashed machine stops code that is still running.
_AFTER_CRASH = "the machine is off"


@contextmanager
def failing_on_tracebacks(shows_log: object = False) -> Iterator[None]:
    """Raise Violation at the end of the block if a traceback was logged. The log is dropped unless `shows_log`."""
    before, found = structlog.get_config(), []

    def inspect(logger: Any, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        if failure := event.get("exc_info"):
            error = failure if isinstance(failure, BaseException) else sys.exception()
            text = "".join(traceback.format_exception(error))
            if _AFTER_CRASH not in text:
                found.append(f"logged a traceback: {event.get('event')}\n{text}")
        if not shows_log:
            raise structlog.DropEvent
        return event

    structlog.configure(
        processors=[inspect, *before["processors"]],
        wrapper_class=before["wrapper_class"] if shows_log else structlog.make_filtering_bound_logger(logging.ERROR),
        cache_logger_on_first_use=False,
    )
    try:
        yield
    finally:
        structlog.configure(**before)
        if found:  # It comes first, because it usually explains any other violation.
            raise Violation(found[0])
