"""Python's own reports become lines of the log."""

from __future__ import annotations

import json
import logging
import threading
import warnings
from collections.abc import Callable

import pytest

from dualmode.runtime import log, python_reports


def warn() -> None:
    warnings.warn("the cause", UserWarning, stacklevel=1)


def log_in_a_library() -> None:
    logging.Logger("library").error("the %s", "cause")


def fail(*arguments: object) -> None:
    raise ValueError("the cause")


def fail_in_a_thread() -> None:
    thread = threading.Thread(target=fail)
    thread.start()
    thread.join()


def fail_in_a_finalizer() -> None:
    type("Doomed", (), {"__del__": fail})()


@pytest.mark.parametrize("report", [warn, log_in_a_library, fail_in_a_thread, fail_in_a_finalizer])
def test_a_warning_library_log_record_or_unhandled_exception_becomes_one_json_line(
    report: Callable[[], None], capsys: pytest.CaptureFixture[str]
) -> None:
    log.configure()
    before = warnings.showwarning
    with python_reports.logged():
        report()
    line = json.loads(capsys.readouterr().err)
    assert line.get("error", line["msg"]).endswith("the cause")
    assert warnings.showwarning is before
