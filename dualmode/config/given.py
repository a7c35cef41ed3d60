"""Unparsed option values, each with its source, so that errors can say where a value came from."""

from __future__ import annotations

from dataclasses import dataclass, field

from dualmode.config.option import Option
from dualmode.runtime.frozen import frozen


@frozen
class Source:
    """The origin of a value. `str()` gives the name shown in errors and by `dualmode config`."""

    kind: str  #: flag, environment, file, packaged or default
    text: str

    def __str__(self) -> str:
        return self.text


DEFAULT = Source("default", "default")


@frozen
class RawValue:
    """An option's value as supplied by the user, before parsing."""

    option: Option
    text: str
    source: Source


@dataclass(slots=True)
class ReadResult:
    """The result of reading one source. Later values override earlier ones."""

    given: list[RawValue] = field(default_factory=list)
    #: Errors that prevent start-up, each naming its source.
    errors: list[str] = field(default_factory=list)
    #: Warnings to log once at start-up.
    notices: list[str] = field(default_factory=list)
    #: Those of the notices that describe a setting which was meant for this program, and has no effect.
    ineffective: list[str] = field(default_factory=list)
    #: The SHA-256 of the file that was read, by its path.
    digests: dict[str, str] = field(default_factory=dict)


def hint(name: str, known: list[str], prefix: str = "") -> str:
    """Return `, did you mean ...?` with `prefix` and the closest of the `known` names, or "" if none is close."""
    import difflib  # slow to import, and rarely needed

    close = difflib.get_close_matches(name, known, n=1, cutoff=0.7)
    return f", did you mean {prefix}{close[0]}?" if close else ""
