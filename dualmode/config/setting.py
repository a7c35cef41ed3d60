"""A field of a settings class that has the value of one option, and therefore also its default."""

from __future__ import annotations

from dataclasses import field, fields
from typing import Any, Final, TypeVar

from dualmode.config.durations import SECOND
from dualmode.config.kinds import DURATION, MILLISECONDS
from dualmode.config.options import BY_NAME
from dualmode.config.values import Values

_Settings = TypeVar("_Settings")

#: The `zero` of an option for which 0 selects the default, as for many of etcd's.
AS_DEFAULT: Final = object()


def setting(name: str, *, zero: object = None) -> Any:
    """Return a dataclass field for the option `name`. A time is in seconds, and `zero`, if given, replaces 0."""
    return field(default=_converted(name, zero, default_of(name), ""), metadata={"option": (name, zero)})


def from_values(settings_class: type[_Settings], values: Values, /, **derived: Any) -> _Settings:
    """Return settings whose `setting` fields come from `values`. `derived` has other fields, and overrides those."""
    options = {one.name: one.metadata["option"] for one in fields(settings_class) if one.metadata}  # type: ignore[arg-type]
    found = {key: _converted(name, zero, values[name], values.command) for key, (name, zero) in options.items()}
    return settings_class(**found | derived)


def default_of(name: str, command: str = "") -> Any:
    """Return the parsed default of an option for a subcommand."""
    return BY_NAME[name].parse(BY_NAME[name].default_for(command))


def _converted(name: str, zero: object, value: Any, command: str) -> Any:
    if not value and zero is AS_DEFAULT:
        value = default_of(name, command)
    elif not value and zero is not None:
        return zero
    kind = BY_NAME[name].kind
    return value / SECOND if kind is DURATION else value / 1000 if kind is MILLISECONDS else value
