"""The log of refused requests is rate-limited and counts suppressed lines per client."""

from __future__ import annotations

from structlog.testing import capture_logs

from dualmode.throttling.guard import RefusalLog


def test_suppressed_lines_are_counted_per_client() -> None:
    """Each client gets 3 lines per minute. The `untold` field counts its lines that were suppressed."""
    clock = [0.0]
    refusal_log = RefusalLog("met", lambda: clock[0])
    with capture_logs() as lines:
        for name, times in (("a", 5), ("b", 4), ("c", 1)):
            for _ in range(times):
                refusal_log.record("max", client=name)
        clock[0] = 60.0
        for name in ("a", "b", "c"):
            refusal_log.record("max", client=name)
    assert [(line["client"], line["untold"]) for line in lines] == [
        *[("a", 0)] * 3,
        *[("b", 0)] * 3,
        ("c", 0),
        ("a", 2),
        ("b", 1),
        ("c", 0),
    ]
    assert lines[0] == {"event": "met", "client": "a", "limit": "--max", "untold": 0, "log_level": "warning"}


def test_a_refusal_without_a_client_omits_the_field() -> None:
    """The log message is "met", "max" is the limit's flag, and `untold` counts suppressed lines."""
    with capture_logs() as lines:
        RefusalLog("met").record("max")
    assert lines == [{"event": "met", "limit": "--max", "untold": 0, "log_level": "warning"}]
