"""Judge the outcomes of a day, and describe them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from tests.campaigns.comparison.days import Day, Settings, Step
from tests.campaigns.comparison.outcomes import RECOMMENDED_MIB, Finding, Outcome, excessive_costs, failures_only_here

_DETAIL_CHARACTERS: Final = 300
_DETAILS_SHOWN: Final = 3


@dataclass
class Report:
    """The result of comparing one day."""

    lines: list[str] = field(default_factory=list)
    #: The findings, each of which fails the comparison.
    unexpected: list[str] = field(default_factory=list)


def judge(day: Day, here: Sequence[Outcome], oracles: Mapping[str, Sequence[Outcome]], judges_costs: bool) -> Report:
    """Compare this checkout's outcomes with the oracles'. An oracle that did not reach a step excuses nothing in it."""
    report = Report()
    for number, (step, outcome) in enumerate(zip([Step("start", {}), *day.steps], here, strict=False)):
        reached = {name: outcomes[number] for name, outcomes in oracles.items() if number < len(outcomes)}
        report.lines += [f"  {step}", *(_describe(*side) for side in (*reached.items(), ("checkout", outcome)))]
        findings = failures_only_here(outcome, dict.fromkeys(oracles, Outcome()) | reached)
        if judges_costs:
            findings += _costs(day.settings, outcome, reached)
        for finding in findings:
            text = f"{finding.kind}, unlike {' and '.join(finding.oracles)}"
            text += f": {finding.details[0]}" if finding.is_cost else ""
            report.unexpected.append(f"{step}: {text}")
            report.lines.append(f"    UNEXPECTED: {text}")
    sides = {**oracles, "checkout": here}
    report.unexpected += [
        f"{name} did not start" for name, outcomes in sides.items() if outcomes and outcomes[0].failures
    ]
    if skipped := day.steps[len(here) - 1 :]:
        report.lines.append(f"  not run: {'; '.join(map(str, skipped))}")
        if not report.unexpected:
            report.unexpected.append("a failure that all programs share has cut the day short")
    return report


def _costs(settings: Settings, here: Outcome, oracles: Mapping[str, Outcome]) -> list[Finding]:
    """Return the excessive costs, compared with the oracles that have the same disk and the same rate limit."""
    if settings.disk_reads_per_second or settings.requests_per_second:
        oracles = {name: outcome for name, outcome in oracles.items() if name != "etcd"}
    return excessive_costs(here, oracles, settings.memory_limit_mib or RECOMMENDED_MIB)


def _describe(name: str, outcome: Outcome) -> str:
    costs = [f"{role} {used.cpu_seconds:.2f} CPU s, {used.peak_mib:.0f} MiB" for role, used in outcome.usage.items()]
    costs += [f"slowest {call} {seconds:.2f} s" for call, seconds in outcome.slowest_seconds.items()]
    lines = [f"    {name:9}{outcome.seconds:5.1f} s  {'; '.join([*costs, *outcome.notes])}".rstrip()]
    for kind, details in outcome.failures.items():
        shown = (" ".join(detail.split())[:_DETAIL_CHARACTERS] for detail, _ in details.most_common(_DETAILS_SHOWN))
        lines.append(f"      {details.total()} x {kind}: {' | '.join(shown)}".rstrip(": "))
    return "\n".join(lines)
