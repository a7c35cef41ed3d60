"""The descriptions of exceptions from other libraries."""

from __future__ import annotations

import pytest

from dualmode.errors import reason_of


def raised_from(cause: Exception, *text: str) -> Exception:
    error = OSError(*text)
    error.__cause__ = cause
    return error


REFUSED = OSError(111, "Error connecting to ('127.0.0.1', 2380): Connection refused")
NO_ADDRESS = "all attempts to connect to 127.0.0.1:2380 failed"


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (OSError("refused"), "refused"),
        (OSError(), "OSError"),
        (OSError(104, "Connection reset by peer"), "Connection reset by peer"),
        (OSError(28, "No space left on device", "a.db"), "[Errno 28] No space left on device: 'a.db'"),
        (raised_from(ValueError("expired")), "expired"),
        (ExceptionGroup("Exceptions from Trio nursery", [OSError("lost"), ValueError("other")]), "lost"),
        (ExceptionGroup("outer", [ExceptionGroup("inner", [raised_from(ValueError("expired"))])]), "expired"),
        (raised_from(ExceptionGroup(NO_ADDRESS, [REFUSED]), NO_ADDRESS), "Connection refused"),
    ],
)
def test_the_reason_is_the_message_of_the_innermost_cause(error: BaseException, expected: str) -> None:
    assert reason_of(error) == expected
