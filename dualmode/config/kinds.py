"""Decides: the kinds of values that options have: how each is read from text and written back."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from dualmode.config.durations import format_duration, parse_duration
from dualmode.config.numbers import parse_whole
from dualmode.config.urls import parse_initial_cluster, parse_origins, parse_urls
from dualmode.urls import Url, parse_endpoint

#: What Go's flags take, and what YAML takes beside that, in any letter case.
_SWITCH: Final = dict.fromkeys(("1", "t", "true", "y", "yes", "on"), True) | dict.fromkeys(
    ("0", "f", "false", "n", "no", "off"), False
)


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of value. `parse` raises ValueError; `parse(show(value))` is the value again."""

    name: str
    #: What stands for the value in help texts.
    placeholder: str
    parse: Callable[[str], Any]
    show: Callable[[Any], str] = str
    #: What a bare number in the YAML file means, in text, where that differs: durations are nanoseconds there.
    from_number: Callable[[int], str] | None = None

    @property
    def is_switch(self) -> bool:
        """Given without a value it means true, and a value needs the equals sign, as in Go's flag package."""
        return self.name == "switch"


def _parse_switch(text: str) -> bool:
    value = _SWITCH.get(text.lower())
    if value is None:
        raise ValueError(f'invalid boolean value "{text}", it must be true or false')
    return value


def _parse_count(text: str) -> int:
    value = parse_whole(text)
    if value < 0:
        raise ValueError(f"{value} is negative")
    return value


def _parse_path(text: str) -> str:
    """As it stands: relative ones to where the program is started."""
    if text == "~" or text.startswith("~/"):
        raise ValueError(
            f"{text} begins with ~, which shells leave as it is behind an equals sign: write the whole path"
        )
    return text


def _parse_list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _parse_endpoints(text: str) -> tuple[Url, ...]:
    """In the order given: the first one is tried first."""
    return tuple(dict.fromkeys(parse_endpoint(part) for part in _parse_list(text)))


def _parse_listen_urls(text: str) -> tuple[Url, ...]:
    """As URLs, and the bare `host:port` that `--listen-addr` of etcd's proxies takes."""
    return tuple(sorted({parse_endpoint(part) for part in _parse_list(text)}, key=str))


def _parse_counts_by_prefix(text: str) -> dict[str, int]:
    """`PREFIX=N,PREFIX=N`; a prefix may hold `=`, and be empty."""
    counts: dict[str, int] = {}
    for part in _parse_list(text):
        prefix, separator, count = part.rpartition("=")
        if not separator:
            raise ValueError(f'"{part}" has no limit, expected PREFIX=N')
        if prefix in counts:
            raise ValueError(f'"{prefix}" is there twice')
        counts[prefix] = parse_whole(count)
        if counts[prefix] < 1:
            raise ValueError(f'"{part}" allows nothing, the least is 1; a prefix without a limit is left out')
    return counts


def _join(values: Iterable[object]) -> str:
    return ",".join(map(str, values))


def _show_cluster(members: Mapping[str, tuple[Url, ...]]) -> str:
    return _join(f"{name}={url}" for name, urls in members.items() for url in urls)


def choice(*values: str, also: Mapping[str, str] | None = None) -> Kind:
    """One of some words, in any letter case; `also` are other words for them."""
    by_folded = {value.casefold(): value for value in values} | dict(also or {})

    def parse(text: str) -> str:
        value = by_folded.get(text.casefold())
        if value is None:
            raise ValueError(f'"{text}" is not one of {", ".join(filter(None, values))}')
        return value

    return Kind("choice", "|".join(values), parse)


TEXT: Final = Kind("text", "TEXT", str)
FILE: Final = Kind("file", "FILE", _parse_path)
DIRECTORY: Final = Kind("directory", "DIR", _parse_path)
SWITCH: Final = Kind("switch", "true|false", _parse_switch, lambda value: "true" if value else "false")
NUMBER: Final = Kind("number", "N", parse_whole)
COUNT: Final = Kind("count", "N", _parse_count)
MILLISECONDS: Final = Kind("milliseconds", "MS", _parse_count)
SECONDS: Final = Kind("seconds", "S", _parse_count)
DURATION: Final = Kind("duration", "DURATION", parse_duration, format_duration, lambda nanoseconds: f"{nanoseconds}ns")
LIST: Final = Kind("list", "A,B", _parse_list, _join)
ORIGINS: Final = Kind("list", "URL,URL", parse_origins, _join)
URLS: Final = Kind("URLs", "URL,URL", parse_urls, _join)
LISTEN_URLS: Final = Kind("listen URLs", "URL,URL", _parse_listen_urls, _join)
ENDPOINTS: Final = Kind("endpoints", "URL,URL", _parse_endpoints, _join)
COUNTS_BY_PREFIX: Final = Kind(
    "counts by prefix",
    "PREFIX=N,...",
    _parse_counts_by_prefix,
    lambda counts: _join(f"{prefix}={count}" for prefix, count in counts.items()),
)
CLUSTER: Final = Kind("cluster", "NAME=URL,...", parse_initial_cluster, _show_cluster)
