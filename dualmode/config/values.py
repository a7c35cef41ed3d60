"""The effective, parsed value of every option."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from dualmode.config.given import DEFAULT, RawValue, Source
from dualmode.config.option import Option
from dualmode.config.options import OPTIONS
from dualmode.config.redaction import HIDDEN, reason_for


class Values:
    """The value and source of every option, built from the supplied values in increasing order of precedence.

    If a value cannot be parsed, an error is recorded and the option keeps its default. Checks that involve that option
    are then skipped.
    """

    def __init__(
        self,
        command: str,
        given: Iterable[RawValue],
        options: Sequence[Option] = OPTIONS,
        *,
        is_etcd_command: bool = False,
    ) -> None:
        self.command = command
        #: Whether the command is one of etcd's: `grpc-proxy start` or `gateway start`.
        self.is_etcd_command = is_etcd_command
        self.errors: list[str] = []
        #: The error of each option whose value could not be parsed.
        self.invalid: dict[str, str] = {}
        self._values: dict[str, Any] = {}
        self._sources: dict[str, Source] = {}
        self._given: dict[str, RawValue] = {}
        effective = {raw.option.name: raw for raw in given}
        for option in options:
            self._values[option.name] = option.kind.parse(option.default_for(command))
            self._sources[option.name] = DEFAULT
            if option.name in effective:
                self.override(effective[option.name])

    def override(self, raw: RawValue) -> None:
        """Replace the value of an option."""
        name = raw.option.name
        self._sources[name] = raw.source
        self._given[name] = raw
        try:
            self._values[name] = raw.option.parse(raw.text)
        except ValueError as error:
            self.errors.append(f"{raw.source}: {reason_for(raw.text, error)}")
            self.invalid[name] = self.errors[-1]

    def __getitem__(self, name: str) -> Any:
        return self._values[name]

    def source(self, name: str) -> Source:
        return self._sources[name]

    def as_given(self, name: str) -> str:
        """Return the option's text exactly as supplied, with any quotes and whitespace, or "" if it was not set."""
        return self._given[name].text if name in self._given else ""

    def given(self) -> Iterable[RawValue]:
        """Return the supplied value that took precedence for each option that was set."""
        return self._given.values()

    def is_given(self, name: str) -> bool:
        """Return whether any source set the option `name`."""
        return self._sources[name] is not DEFAULT

    def are_valid(self, *names: str) -> bool:
        """Return whether all the named options parsed successfully."""
        return self.invalid.keys().isdisjoint(names)

    def show(self, option: Option) -> str:
        """Format the option's value as text, hiding secrets."""
        value = self._values[option.name]
        return HIDDEN if option.is_secret and value else option.kind.show(value)

    def given_options(self) -> list[Option]:
        """Return the options that were set, in the order of the options table."""
        return [option for option in OPTIONS if self.is_given(option.name)]
