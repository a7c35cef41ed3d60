"""Structured logging: one line per event, either JSON with etcd's field names or human-readable text.

    from dualmode.runtime import log
    _log = log.get("member")
    _log.info("ready to serve client requests", address="127.0.0.1:2379")

`configure` is called once at start-up. A program that embeds parts of this package may configure structlog itself.
Every field is truncated and escaped here (see `log_text`), so callers may pass a client's text as it is.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import time
import traceback
from collections.abc import Callable, MutableMapping, Sequence
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES
from types import FrameType
from typing import Any, Final, TextIO, cast

import structlog
from structlog.typing import FilteringBoundLogger

from dualmode.errors import StartError
from dualmode.runtime import conditions, log_backlog, log_text
from dualmode.runtime.conditions import Problem
from dualmode.runtime.log_files import LogFile, RotatingLogFile
from dualmode.runtime.log_limiter import LogLimiter
from dualmode.runtime.log_rotation import Rotation

#: etcd's (zap's) level names. Logging never panics in dualmode, so "panic" and "fatal" are only thresholds.
LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
#: zap's level name for each structlog method that is named differently.
_LEVEL_OF_METHOD: Final = {"warning": "warn", "exception": "error", "critical": "fatal"}
#: Under systemd, the standard error goes to the journal.
_STDERR_NAMES: Final = frozenset({"default", "stderr", "systemd/journal"})


class _Name(str):
    """A logger's name with its module. It is one argument, because a program's own logger factory may take no more."""

    module = ""


def get(name: str, module: str = "") -> FilteringBoundLogger:
    """Return the logger of one component. This may be called at import time, before `configure`.

    A module that can be compiled passes its `__name__` as `module`. Compiled code has no stack frames, so its `caller`
    is its source file, without a line.
    """
    full_name = _Name(name)
    full_name.module = module
    return cast(FilteringBoundLogger, structlog.get_logger(full_name))


#: The logger for code that needs no name of its own.
log: Final = get("server")


def configure(
    level: str = "info",
    form: str = "json",
    outputs: Sequence[str] = ("stderr",),
    rotation: Rotation | None = None,
    *,
    has_backlog: bool = False,
) -> None:
    """Set the level, the format and the destinations of the log for this process.

    `form` is `json`, `console` or `auto`; `auto` writes short human-readable lines if every destination is a terminal,
    and JSON otherwise. `outputs` are `stderr`, `stdout` or paths of files to append to, to which `rotation` applies.
    A server sets `has_backlog`, so that it never waits for the reader of its log (see `log_backlog`).
    Raises `StartError` if a file cannot be opened.
    """
    streams = _open(outputs, rotation)
    render: Callable[..., str] = to_json
    if form == "auto" and all(stream.isatty() for stream in streams):
        render = _terminal()
    elif form == "console":
        render = _console(has_colours=all(stream.isatty() for stream in streams))
    if has_backlog:
        streams = [log_backlog.with_backlog(stream, partial(_describe_gap, render)) for stream in streams]
    structlog.configure(
        processors=[partial(_limit_tracebacks, LogLimiter()), _bound_fields, render],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=lambda name="": _Lines(streams, str(name), _compiled_source(getattr(name, "module", ""))),
        cache_logger_on_first_use=True,
    )


def _describe_gap(render: Callable[..., str], count: int) -> str:
    return render(_Lines((), "server", ""), "warning", {"event": log_backlog.DROPPED_MESSAGE, "dropped": count})


def _limit_tracebacks(
    limiter: LogLimiter, logger: Any, method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Drop excess lines with tracebacks, since a client can trigger a bug repeatedly. Fatal errors always pass."""
    failure = _failure(event.get("exc_info"))
    if failure is not None and method != "critical":
        remedy = "Please report it, with the stack trace from the log."
        conditions.recur(Problem.BUG, f"{type(failure).__name__} is being logged", remedy, after_seconds=10.0)
        suppressed = limiter.take(time.monotonic(), f"{type(failure).__name__} {event.get('event')}")
        if suppressed is None:
            raise structlog.DropEvent
        if suppressed:
            event["untold"] = suppressed
    return event


def _bound_fields(logger: Any, method: str, event: MutableMapping[str, Any]) -> dict[str, Any]:
    """Limit the size of each field, and replace `exc_info` with the fields `error` and `stacktrace`."""
    failure = _failure(event.pop("exc_info", None))
    if failure is not None:
        event.setdefault("error", f"{type(failure).__name__}: {failure}")
    fields = {name: log_text.bounded(value) for name, value in event.items()}
    if failure is not None:
        stacktrace = "".join(traceback.format_exception(failure))
        fields["stacktrace"] = log_text.bounded(stacktrace, log_text.STACKTRACE_CHARACTERS)
    return fields


def to_json(logger: Any, method: str, event: MutableMapping[str, Any]) -> str:
    """Render an event as one line of JSON: level, ts, logger, caller, msg, and then its own fields in call order."""
    line = {
        "level": _LEVEL_OF_METHOD.get(method, method),
        "ts": timestamp(time.time()),
        "logger": logger.name,
        "caller": logger.caller or caller(sys._getframe()),
        "msg": event.pop("event"),
    }
    line.update(event)
    return log_text.escaped(json.dumps(line, default=log_text.as_text, ensure_ascii=False, separators=(",", ":")))


def timestamp(seconds: float) -> str:
    """Format a time as zap does: local ISO 8601 with milliseconds and zone, such as 2026-11-24T06:10:00.123+0100."""
    milliseconds = int(seconds * 1000)
    local = time.localtime(milliseconds // 1000)
    zone = time.strftime("%z", local) if local.tm_gmtoff else "Z"
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', local)}.{milliseconds % 1000:03}{zone}"


def caller(frame: FrameType | None) -> str:
    """Return `directory/file.py:line` of the nearest frame outside structlog and this module."""
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module != __name__ and not module.startswith("structlog"):
            return location(frame.f_code.co_filename, frame.f_lineno)
        frame = frame.f_back
    return ""


def _compiled_source(module: str) -> str:
    """Return `directory/file.py` if the imported module with this name is compiled, and otherwise ""."""
    is_compiled = (getattr(sys.modules.get(module), "__file__", None) or "").endswith(tuple(EXTENSION_SUFFIXES))
    return "/".join(module.split(".")[-2:]) + ".py" if is_compiled else ""


def location(path: str, line: int) -> str:
    """Return a position in the source as `directory/file.py:line`."""
    return f"{'/'.join(path.split('/')[-2:])}:{line}"


def _failure(exc_info: Any) -> BaseException | None:
    if isinstance(exc_info, BaseException):
        return exc_info
    return sys.exc_info()[1] if exc_info else None


def _to_console(renderer: Callable[..., str], logger: Any, method: str, event: MutableMapping[str, Any]) -> str:
    message, stacktrace = event.pop("event"), event.pop("stacktrace", "")
    fields = log_text.escaped_fields(event)
    fields.update(event=log_text.indented(str(message)), level=_LEVEL_OF_METHOD.get(method, method))
    return renderer(logger, method, fields) + log_text.indented(f"\n{stacktrace}")


def _console(has_colours: bool) -> Callable[..., str]:
    renderer = structlog.dev.ConsoleRenderer(colors=has_colours)

    def render(logger: Any, method: str, event: MutableMapping[str, Any]) -> str:
        event["logger"] = logger.name
        event["timestamp"] = timestamp(time.time())
        return _to_console(renderer, logger, method, event)

    return render


def _terminal() -> Callable[..., str]:
    """Return a terminal renderer that shows the time, the level, the message and its fields, but not the caller."""
    # The first argument, the width of the message, has another name in older versions of structlog.
    renderer = structlog.dev.ConsoleRenderer(0, pad_level=False)

    def render(logger: Any, method: str, event: MutableMapping[str, Any]) -> str:
        event["timestamp"] = time.strftime("%H:%M:%S")
        return _to_console(renderer, logger, method, event)

    return render


def _open(outputs: Sequence[str], rotation: Rotation | None) -> list[TextIO]:
    streams: list[TextIO] = []
    for output in dict.fromkeys("stderr" if name in _STDERR_NAMES else name for name in outputs):
        if output == "stderr":
            streams.append(sys.stderr)
        elif output == "stdout":
            streams.append(sys.stdout)
        else:
            try:
                streams.append(_open_file(output, rotation))
            except OSError as error:
                raise StartError(f"cannot open {output!r} of --log-outputs: {error.strerror}") from error
    return streams


def _open_file(path: str, rotation: Rotation | None) -> TextIO:
    def log_error(message: str, **fields: object) -> None:
        get("server").error(message, **fields)

    is_stream = path.startswith(("/dev/std", "/dev/fd/", "/proc/"))  # It may be redirected to a file.
    if rotation is None or is_stream or (os.path.exists(path) and not os.path.isfile(path)):
        return LogFile(path, log_error)
    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)  # etcd does so only for a rotated log.
    return RotatingLogFile(path, log_error, rotation)


class _Lines:
    """The destination of rendered lines; structlog calls the method named after the level.

    A log that cannot be written must not stop the server, so a closed pipe or a full disk only loses lines.
    """

    def __init__(self, streams: Sequence[TextIO], name: str, caller: str) -> None:
        self.name = name
        #: The field `caller` of every line, or "" if it comes from the stack.
        self.caller = caller
        self._streams = streams

    def msg(self, line: str) -> None:
        for stream in self._streams:
            try:
                stream.write(line + "\n")
                stream.flush()
            except (OSError, ValueError):
                continue

    debug = info = warning = error = critical = exception = msg
