"""Compare and print the results of the programs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from tests.campaigns.comparison.applications.scene import Result
from tests.campaigns.comparison.programs import CHECKOUT, PROXIED

#: Results by event, program and application.
Results = Mapping[str, Mapping[str, Mapping[str, Result]]]


def findings(results: Results) -> Iterator[str]:
    """Yield each case in which an application does worse here than on another program, or worse behind the proxies."""
    for event, programs in results.items():
        oracles = [name for name in programs if name not in (CHECKOUT.name, PROXIED.name)]
        yield from _worse(event, programs, CHECKOUT.name, oracles)
        direct = [CHECKOUT.name] if CHECKOUT.name in programs else oracles
        yield from _worse(f"{event} behind the proxies", programs, PROXIED.name, direct)


def _worse(event: str, programs: Mapping[str, Mapping[str, Result]], judged: str, others: list[str]) -> Iterator[str]:
    for application, here in programs.get(judged, {}).items():
        better = [name for name in others if _rank(programs[name][application]) < _rank(here)]
        if better:
            yield f"{event}, {application}: {here.failure or 'needs a restart'}, unlike on {' and '.join(better)}"
        elif here.failure and not others:
            yield f"{event}, {application}: {here.failure}"


def _rank(result: Result) -> int:
    return 2 if result.failure else int(result.was_restarted)


def cell(result: Result) -> str:
    """Return the seconds until an application worked, with `R` if it was restarted, or `fails`."""
    return "fails" if result.failure else f"{'R ' * result.was_restarted}{result.seconds:.0f}"


def table(results: Results, programs: Sequence[str], application: str) -> str:
    """Return a Markdown table for one application, with columns for the running and the late one on each program."""
    columns = [(program, suffix) for suffix in ("", "-late") for program in programs]
    lines = [
        [application, *(program + suffix.replace("-", ", ") for program, suffix in columns)],
        ["---", *["---:"] * len(columns)],
    ]
    for event, rows in results.items():
        lines.append([event, *(cell(rows[program][application + suffix]) for program, suffix in columns)])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
