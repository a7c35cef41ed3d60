"""Registry of checks. A check examines a few options and yields a message for each error."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from dualmode.config.option import MEMBER, Mode
from dualmode.config.values import Values

Errors = Iterator[str]


@dataclass(frozen=True, slots=True)
class Check:
    """A validation function, which runs in the given `modes` if all its `options` parsed successfully."""

    options: tuple[str, ...]
    modes: tuple[Mode, ...]
    run: Callable[[Values], Errors]


class Checks:
    """The checks of one subject, in order of registration."""

    def __init__(self) -> None:
        self.all: list[Check] = []

    def of(self, *options: str, modes: tuple[Mode, ...] = MEMBER) -> Callable[[Callable[[Values], Errors]], None]:
        """Return a decorator that registers a function as a check of `options`."""

        def register(run: Callable[[Values], Errors]) -> None:
            self.all.append(Check(options, modes, run))

        return register
