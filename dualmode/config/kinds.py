"""Option value types, each with a parser and a formatter."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from typing import Any, Final

from dualmode.config.durations import format_duration, parse_duration
from dualmode.config.redaction import check_is_no_key
from dualmode.config.urls import parse_hosts, parse_initial_cluster, parse_origins, parse_urls
from dualmode.runtime.frozen import frozen
from dualmode.urls import Url, parse_endpoint

_DECIMAL: Final = re.compile(r"[+-]?[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?")
#: Limits that keep the arithmetic cheap on hostile input.
_MAX_CHARACTERS: Final = 40
_LARGEST_EXPONENT: Final = 20

#: The boolean spellings of Go's flag package and of YAML, in lower case.
_BOOLEANS: Final = dict.fromkeys(("1", "t", "true", "y", "yes", "on"), True) | dict.fromkeys(
    ("0", "f", "false", "n", "no", "off"), False
)


def parse_integer(text: str) -> int:
    """Parse an integer such as 5000, 1_000, 0x10 or 8.589934592e+09, which is how Helm writes large numbers.

    Raises ValueError if `text` is not an integer, or has a leading zero, which etcd reads as octal.
    """
    text = text.strip()
    if re.fullmatch(r"[+-]?0[0-9_]+", text) and text.strip("+-0_"):
        raise ValueError(f'"{text[:_MAX_CHARACTERS]}" has a leading zero, which etcd reads as octal; remove it')
    try:
        return int(text, 0)
    except ValueError:
        pass
    if len(text) <= _MAX_CHARACTERS and _DECIMAL.fullmatch(text):
        number = Decimal(text)
        if number.adjusted() <= _LARGEST_EXPONENT and number == number.to_integral_value():
            return int(number)
    remedy = "; write it out without a unit" if re.fullmatch(r"[0-9.]+ ?[A-Za-z]+", text) else ""
    raise ValueError(f'"{text[:_MAX_CHARACTERS]}" is not an integer{remedy}')


@frozen
class ValueKind:
    """The type of an option's value. `parse` raises ValueError for invalid text and is the inverse of `show`."""

    name: str
    #: The value's name in help output, such as FILE.
    placeholder: str
    parse: Callable[[str], Any]
    show: Callable[[Any], str] = str
    #: Converts a bare number in the YAML file to text, if it needs a unit: durations there are nanoseconds.
    from_number: Callable[[int], str] | None = None

    @property
    def is_bool(self) -> bool:
        """Whether this is a boolean flag, which alone means true and takes a value only after `=`."""
        return self.name == "boolean"


def _parse_bool(text: str) -> bool:
    value = _BOOLEANS.get(text.lower())
    if value is None:
        raise ValueError(f'invalid boolean value "{text}", it must be true or false')
    return value


def _parse_count(text: str) -> int:
    value = parse_integer(text)
    if value < 0:
        raise ValueError(f"{value} is negative")
    return value


def check_is_encodable(path: str) -> None:
    """Raise ValueError if the locale cannot encode `path`, which may come from a file in UTF-8."""
    try:
        os.fsencode(path)
    except UnicodeEncodeError as error:
        cause = f"the locale's encoding, {error.encoding}, cannot express the path {path!a}"
        raise ValueError(f"{cause}; set PYTHONUTF8=1, or choose another path") from None


def _parse_text(text: str) -> str:
    """Read the bytes that the locale could not decode as UTF-8, as etcd does. Other bytes stay as they are."""
    try:
        return text.encode(errors="surrogateescape").decode()
    except UnicodeError:
        return text


def _parse_cluster(text: str) -> dict[str, tuple[Url, ...]]:
    return {_parse_text(name): urls for name, urls in parse_initial_cluster(text).items()}


def _parse_path(text: str) -> str:
    """Return the path unchanged. Raises ValueError if it is a private key, cannot be encoded or starts with `~`."""
    check_is_no_key(text)
    check_is_encodable(text)
    if text == "~" or text.startswith("~/"):
        raise ValueError(f"{text} starts with ~, which shells do not expand after an equals sign; use an absolute path")
    return text


def _parse_list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _parse_endpoints(text: str) -> tuple[Url, ...]:
    """Parse a list of endpoints, removing duplicates but keeping their order."""
    return tuple(dict.fromkeys(parse_endpoint(part) for part in _parse_list(text)))


def _parse_listen_urls(text: str) -> tuple[Url, ...]:
    """Parse a list of URLs, also accepting the bare `host:port` of etcd's `--listen-addr`."""
    return tuple(sorted({parse_endpoint(part) for part in _parse_list(text)}, key=str))


def _parse_counts_by_prefix(text: str) -> dict[str, int]:
    """Parse `PREFIX=N,PREFIX=N`. A prefix may be empty or contain `=`."""
    counts: dict[str, int] = {}
    for part in _parse_list(text):
        prefix, separator, count = part.rpartition("=")
        if not separator:
            raise ValueError(f'"{part}" has no limit, expected PREFIX=N')
        if prefix in counts:
            raise ValueError(f'"{prefix}" is listed twice')
        counts[prefix] = parse_integer(count)
        if counts[prefix] < 1:
            raise ValueError(f'"{part}" needs a limit of at least 1; for no limit, omit the prefix')
    return counts


def _join(values: Iterable[object]) -> str:
    return ",".join(map(str, values))


def _show_cluster(members: Mapping[str, tuple[Url, ...]]) -> str:
    return _join(f"{name}={url}" for name, urls in members.items() for url in urls)


def choice(*values: str, aliases: Mapping[str, str] | None = None) -> ValueKind:
    """Return a type that accepts one of `values`, in any letter case. `aliases` maps aliases to values."""
    by_folded = {value.casefold(): value for value in values} | dict(aliases or {})

    def parse(text: str) -> str:
        value = by_folded.get(text.casefold())
        if value is None:
            raise ValueError(f'"{text}" is not one of {", ".join(filter(None, values))}')
        return value

    return ValueKind("choice", "|".join(values), parse)


TEXT: Final = ValueKind("text", "TEXT", _parse_text)
#: Text that is or contains a path or a key, and so may have any bytes.
RAW_TEXT: Final = ValueKind("text", "TEXT", str)
FILE: Final = ValueKind("file", "FILE", _parse_path)
DIRECTORY: Final = ValueKind("directory", "DIR", _parse_path)
BOOL: Final = ValueKind("boolean", "true|false", _parse_bool, lambda value: "true" if value else "false")
NUMBER: Final = ValueKind("number", "N", parse_integer)
COUNT: Final = ValueKind("count", "N", _parse_count)
MILLISECONDS: Final = ValueKind("milliseconds", "MS", _parse_count)
SECONDS: Final = ValueKind("seconds", "S", _parse_count)
DURATION: Final = ValueKind(
    "duration", "DURATION", parse_duration, format_duration, lambda nanoseconds: f"{nanoseconds}ns"
)
LIST: Final = ValueKind("list", "A,B", _parse_list, _join)
ORIGINS: Final = ValueKind("list", "URL,URL", parse_origins, _join)
URLS: Final = ValueKind("URLs", "URL,URL", parse_urls, _join)
LISTEN_URLS: Final = ValueKind("listen URLs", "URL,URL", _parse_listen_urls, _join)
HOSTS: Final = ValueKind(
    "list", "HOST,HOST:PORT", parse_hosts, lambda hosts: _join(host.address.removesuffix(":0") for host in hosts)
)
ENDPOINTS: Final = ValueKind("endpoints", "URL,URL", _parse_endpoints, _join)
COUNTS_BY_PREFIX: Final = ValueKind(
    "counts by prefix",
    "PREFIX=N,...",
    _parse_counts_by_prefix,
    lambda counts: _join(f"{prefix}={count}" for prefix, count in counts.items()),
)
CLUSTER: Final = ValueKind("cluster", "NAME=URL,...", _parse_cluster, _show_cluster)
