"""The survivors and totals of a campaign, as text."""

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator

from tests.campaigns.mutation.campaign import Campaign
from tests.campaigns.mutation.mutants import Mutant


def _totals(statuses: Iterable[str]) -> str:
    counts = Counter(statuses)
    return ", ".join([f"{counts.total()} mutants", *(f"{count} {status}" for status, count in sorted(counts.items()))])


def _change(mutant: Mutant, source: str) -> str:
    (first, start), (last, end), text, summary = mutant.edit
    if summary:
        return summary
    lines = source.split("\n")
    if text.startswith("if False: "):
        return f"without `{lines[first - 1].strip()}`"
    changed = " ".join((lines[first - 1][:start] + text + lines[last - 1][end:]).split())
    return f"`{changed}`" + (f" for `{lines[first - 1][start:end]}`" if first == last else "")


def report(campaign: Campaign) -> Iterator[str]:
    """Yield the lines of the report: each module's totals and survivors, and then the totals of all."""
    statuses = {mutant.key: campaign.status(mutant) for mutant in campaign.mutants}
    mutants = sorted(campaign.mutants, key=lambda mutant: (mutant.function.path, mutant.edit))
    for path, group in itertools.groupby(mutants, lambda mutant: mutant.function.path):
        of_module = list(group)
        yield f"{path}: {_totals(statuses[mutant.key] for mutant in of_module)}"
        for function, of_function in itertools.groupby(of_module, lambda mutant: mutant.function):
            if not (campaign.untraced or campaign.is_called(function)):
                yield f"  {function.node.lineno}: no test calls {function.name}"
                continue
            unreached = set()
            for mutant in of_function:
                line = mutant.edit.start[0]
                if statuses[mutant.key] == "survived":
                    chosen, reaching = campaign.tests_of(mutant)
                    yield f"  {line}: {_change(mutant, campaign.source(path))} passes {len(chosen)} of {reaching} tests"
                elif statuses[mutant.key] == "not reached" and mutant.probe not in unreached:
                    unreached.add(mutant.probe)
                    text = campaign.source(path).split("\n")[line - 1].strip()
                    yield f"  {line}: no test reaches `{text}`"
    for name in campaign.failures():
        yield f"Left out, because it fails without a mutant: {name}"
    yield f"Total: {_totals(statuses.values())}"
    if "not run" in statuses.values():
        yield "The mutants that have run are a seeded sample. Repeat the command to continue."
