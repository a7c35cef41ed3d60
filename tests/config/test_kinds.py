"""Each option type accepts valid text, explains invalid text and formats its values."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.config import kinds
from dualmode.config.kinds import ValueKind
from dualmode.config.urls import Url


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (kinds.BOOL, "T", True),
        (kinds.BOOL, "True", True),
        (kinds.BOOL, "0", False),
        (kinds.BOOL, "yes", True),
        (kinds.BOOL, "oFF", False),
        (kinds.COUNT, "0x10", 16),
        (kinds.COUNT, "1_000", 1000),
        (kinds.COUNT, "1e+06", 1_000_000),
        (kinds.NUMBER, "8.589934592e+09", 8_589_934_592),
        (kinds.COUNT, "5000.0", 5000),
        (kinds.COUNT, "0", 0),
        (kinds.NUMBER, "-1", -1),
        (kinds.MILLISECONDS, "100", 100),
        (kinds.LIST, " a, b,,c", ("a", "b", "c")),
        (kinds.LIST, "", ()),
        (kinds.ORIGINS, "http://a.org, https://B.org:443/,http://a.org:80", ("http://a.org", "https://b.org")),
        (kinds.ORIGINS, "https://a.org:80,http://[::1]:8080", ("https://a.org:80", "http://[::1]:8080")),
        (kinds.ORIGINS, "*,null,moz-extension://1f-2", ("*", "null", "moz-extension://1f-2")),
        (kinds.ORIGINS, "", ()),
        (kinds.COUNTS_BY_PREFIX, "/a/=1_000, b=c=5,=7", {"/a/": 1000, "b=c": 5, "": 7}),
        (kinds.URLS, "", ()),
        (kinds.ENDPOINTS, "b:1,a:2,b:1", (Url("http", "b", 1), Url("http", "a", 2))),
        (kinds.choice("on", "off"), "on", "on"),
        (kinds.choice("on", "off"), "On", "on"),
        (kinds.choice("", "TLS1.2"), "tls1.2", "TLS1.2"),
        (kinds.TEXT, " as it is ", " as it is "),
    ],
)
def test_valid_text_is_parsed_and_round_trips(kind: ValueKind, text: str, value: Any) -> None:
    assert kind.parse(text) == value
    assert kind.parse(kind.show(value)) == value


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (kinds.BOOL, "maybe", 'invalid boolean value "maybe"'),
        (kinds.DIRECTORY, "~/etcd", "~/etcd starts with ~, which shells do not expand after an equals sign"),
        (kinds.COUNT, "-1", "-1 is negative"),
        (kinds.COUNTS_BY_PREFIX, "/a/", '"/a/" has no limit, expected PREFIX=N'),
        (kinds.COUNTS_BY_PREFIX, "/a/=1,/a/=2", '"/a/" is listed twice'),
        (kinds.COUNTS_BY_PREFIX, "/a/=0", '"/a/=0" needs a limit of at least 1'),
        (kinds.COUNTS_BY_PREFIX, "/a/=x", '"x" is not an integer'),
        (kinds.COUNT, "1.5", '"1.5" is not an integer'),
        (kinds.COUNT, "", '"" is not an integer'),
        (kinds.COUNT, "9" * 10_000, "is not an integer"),
        (kinds.COUNT, "1e999999999", "is not an integer"),
        (kinds.COUNT, "1.5e0", "is not an integer"),
        (kinds.COUNT, "8GiB", "is not an integer; write it out without a unit"),
        (kinds.COUNT, "010", '"010" has a leading zero, which etcd reads as octal; remove it'),
        (kinds.DURATION, "5", "missing unit"),
        (kinds.choice("on", "off"), "new", '"new" is not one of on, off'),
    ],
)
def test_invalid_text_is_refused_with_the_reason(kind: ValueKind, text: str, expected: str) -> None:
    with pytest.raises(ValueError, match=expected):
        kind.parse(text)


def test_bare_durations_in_the_file_are_nanoseconds() -> None:
    assert kinds.DURATION.from_number is not None
    assert kinds.DURATION.parse(kinds.DURATION.from_number(600_000_000_000)) == 600_000_000_000


@pytest.mark.slow
@given(st.dictionaries(st.text("abyz", min_size=1, max_size=5), st.sets(st.integers(1, 9), min_size=1), max_size=4))
def test_an_initial_cluster_round_trips_through_its_text(ports_by_name: dict[str, set[int]]) -> None:
    members = {name: tuple(Url("http", "h", port) for port in sorted(ports)) for name, ports in ports_by_name.items()}
    assert kinds.CLUSTER.parse(kinds.CLUSTER.show(members)) == members


def test_text_that_the_locale_could_not_decode_is_read_as_utf_8() -> None:
    undecoded = "Zoë".encode().decode("ascii", "surrogateescape")
    assert kinds.TEXT.parse(undecoded) == "Zoë"
    assert list(kinds.CLUSTER.parse(f"{undecoded}=http://a:1")) == ["Zoë"]
    assert kinds.RAW_TEXT.parse(undecoded) == undecoded
