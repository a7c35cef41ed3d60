"""The failures that this checkout is expected to have. With a fix, delete the entry and test its example.

Each entry requires a step, a symptom and the conditions that cause it, so that it hides no other failure.
`python -m tests.comparison --day NAME` runs its example, and `--day known` runs all of them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from tests.comparison.days import Settings, Step
from tests.comparison.outcomes import RECOMMENDED_MIB, Finding
from tests.comparison.programs import LAST_RELEASE


@dataclass(frozen=True)
class Known:
    """One expected failure."""

    name: str
    #: A pattern for `STEP: KIND: MESSAGE`, which every message of the finding must match.
    symptom: str
    #: Whether the day's settings and the step's arguments can cause it.
    applies: Callable[[Settings, Mapping[str, Any]], object]
    example: str
    #: Whether it also occurs in a proxy in front of etcd.
    is_in_proxy: bool = False


def _megabytes(step: Mapping[str, Any]) -> float:
    return step["count"] * step["size_bytes"] / 1e6


def _exceeds_upload_turns(day: Settings, step: Mapping[str, Any]) -> bool:
    """Return whether there are more large puts than one connection receives at a time."""
    return step["size_bytes"] > 65_535 and step["count"] > (1 if day.request_limit_mib >= 32 else 32)


KNOWN: Final = (
    Known(
        "uploads-deadlock-behind-haproxy",
        "burst: Put hangs: ",
        lambda day, step: day.path == "haproxy" and step["client"] != "json" and _exceeds_upload_turns(day, step),
        "path=haproxy; burst client=go count=60 size_bytes=1000000",
    ),
    Known(
        "raised-request-limit-serialises-puts",
        "burst: waiting: .*",
        lambda day, step: day.request_limit_mib and day.round_trip_ms and _exceeds_upload_turns(day, step),
        "round_trip_ms=40 request_limit_mib=32; burst client=go count=300 size_bytes=100000",
        is_in_proxy=True,
    ),
    Known(
        "proxy-and-member-stop-reading",
        "burst: Put fails: UNAVAILABLE: (the endpoint was lost: )?transport is closing",
        lambda day, step: day.path == "namespace" and step.get("previous") and _megabytes(step) >= 20,
        "path=namespace receive_buffer_mib=6; burst client=go count=200 size_bytes=1000000 connections=16 previous=1",
    ),
    Known(
        "many-large-calls-exhaust-memory",
        rf"burst: memory of the \w+: \d+ MiB against {RECOMMENDED_MIB}",
        lambda day, step: step.get("connections", 1) > 1 and _megabytes(step) >= 200,
        "path=direct; burst client=go count=500 size_bytes=1000000 connections=16",
        is_in_proxy=True,
    ),
    Known(
        "large-event-copied-per-watcher",
        r"watchers: memory of the \w+: .*",
        lambda day, step: _megabytes(step) >= 400,
        "path=direct; watchers client=go count=500 size_bytes=1000000 connections=500",
        is_in_proxy=True,
    ),
    Known(
        "rate-limit-leaves-lock-key",
        "locks: a refused Lock leaves its key: ",
        lambda day, step: day.requests_per_second and step["client"] == "go",
        "requests_per_second=50; locks client=go count=40",
    ),
    Known(
        "serializable-read-waits-without-quorum",
        "quorum_loss: a serializable read hangs: ",
        lambda day, step: day.has_http_proxy and step["reads"] >= 160,
        "path=proxy members=3; quorum_loss client=grpcio reads=400",
        is_in_proxy=True,
    ),
    Known(
        "stale-tokens-block-json-clients",
        "stale_tokens: a read with a valid token hangs: ",
        lambda day, step: day.has_http_proxy and day.etcd_members and step["client"] == "json" and step["count"] >= 8,
        "path=proxy etcd_members=1 tokens=simple; stale_tokens client=json count=20",
        is_in_proxy=True,
    ),
)


def recognise(settings: Settings, step: Step, finding: Finding) -> str | None:
    """Return the name of the expected failure that explains a finding, or None."""
    if finding.is_cost and LAST_RELEASE in finding.oracles:  # That release has every expected cost too.
        return None
    texts = [f"{step.name}: {finding.kind}: {detail}" for detail in finding.details]
    for known in KNOWN:
        if (
            all(re.fullmatch(known.symptom, text, re.DOTALL) for text in texts)
            and (known.is_in_proxy or not settings.etcd_members)
            and known.applies(settings, step.arguments)
        ):
            return known.name
    return None
