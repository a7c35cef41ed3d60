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
from tests.comparison.outcomes import Finding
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


KNOWN: Final[tuple[Known, ...]] = ()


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
