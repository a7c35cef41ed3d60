"""The parser of scenarios.txt, which lists the commands of the etcdctl tests."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

_SAMPLE_PUTS: Final = ("put a 1", "put b 2", "put b1 3", "put b2 4", "put c 0")
_SINCE_3_5: Final = " [etcdctl 3.5]"


@dataclass(frozen=True, slots=True)
class Step:
    """One etcdctl command and its standard input."""

    command: str
    stdin: str | None = None

    def __str__(self) -> str:
        return self.command if self.stdin is None else f"{self.command} <<< {self.stdin!r}"


@dataclass(frozen=True, slots=True)
class Scenario:
    """A named sequence of commands that starts on an empty store."""

    name: str
    steps: tuple[Step, ...]
    needs_3_5: bool


def parse(text: str) -> list[Scenario]:
    """Parse the format that is described at the top of scenarios.txt."""
    scenarios = []
    for block in text.split("\n== ")[1:]:
        name, *lines = block.splitlines()
        steps = [step for line in lines if line.strip() for step in _steps(line)]
        scenarios.append(Scenario(name.removesuffix(_SINCE_3_5), tuple(steps), name.endswith(_SINCE_3_5)))
    return scenarios


def _steps(line: str) -> list[Step]:
    if line == "few":
        return [Step(command) for command in _SAMPLE_PUTS]
    command, arrow, stdin = line.partition(" <<")
    if not arrow:
        return [Step(line)]
    return [Step(command, "\n".join(part.strip() for part in stdin.split("|")))]


def load() -> list[Scenario]:
    """Return the scenarios of scenarios.txt."""
    return parse(Path(__file__).with_suffix(".txt").read_text())
