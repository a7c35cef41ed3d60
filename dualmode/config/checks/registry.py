"""Decides: what a check is: it looks at a few options, and gives a line for each fault."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from dualmode.config.option import MEMBER, Mode
from dualmode.config.values import Values

Faults = Iterator[str]


@dataclass(frozen=True, slots=True)
class Check:
    """`run` is asked when all `options` hold what was meant, in these modes."""

    options: tuple[str, ...]
    modes: tuple[Mode, ...]
    run: Callable[[Values], Faults]


class Checks:
    """Those of one subject, in the order in which they stand there."""

    def __init__(self) -> None:
        self.all: list[Check] = []

    def of(self, *options: str, modes: tuple[Mode, ...] = MEMBER) -> Callable[[Callable[[Values], Faults]], None]:
        """Takes a function as a check of these options."""

        def register(run: Callable[[Values], Faults]) -> None:
            self.all.append(Check(options, modes, run))

        return register
