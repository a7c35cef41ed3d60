"""Decides: the short table of docs/benchmarks.md, made from the long ones of docs/benchmark-tables.md."""

from __future__ import annotations

from typing import Final

MARK: Final = "headline"
#: The long tables that it is made from.
COMPILED: Final = "real use, compiled"
PLAIN: Final = "real use, plain"


def _part(tables: str, mark: str) -> list[str]:
    """The lines of one long table, and of what it says of how it was taken."""
    return tables.partition(f"<!-- {mark}: begin -->")[2].partition(f"<!-- {mark}: end -->")[0].splitlines()


def _ratios(tables: str, mark: str) -> dict[str, list[str]]:
    """Workload -> its CPU ratios, in the order of the shapes."""
    found: dict[str, list[str]] = {}
    for line in _part(tables, mark):
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if len(cells) > 4 and cells[4].replace(".", "").isdigit():
            found.setdefault(cells[0], []).append(f"{float(cells[4]):.2g}")
    return found


def headline(tables: str) -> str:
    """Work for a CPU second in ratio to etcd's: one program with one request at a time, and a hundred of them."""
    compiled, plain = _ratios(tables, COMPILED), _ratios(tables, PLAIN)
    lines = ["| | compiled | plain Python |", "| --- | ---: | ---: |"]
    lines += [
        f"| {name} | {'; '.join(ratios)} | {'; '.join(plain.get(name, []))} |" for name, ratios in compiled.items()
    ]
    taken = dict(line[2:].split(": ", 1) for line in _part(tables, COMPILED) if line.startswith("- "))
    return "\n".join([*lines, "", f"Taken on {taken['taken']} beside etcd {taken['etcd']}; {taken['machine']}."])
