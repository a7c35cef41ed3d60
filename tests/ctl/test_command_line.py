"""Command lines parse as in cobra and pflag, and integers as in Go."""

from __future__ import annotations

import pytest

from dualmode.ctl.command_line.commands import Command, Invocation
from dualmode.ctl.command_line.flags import Flags, UsageError, boolean, duration, number, text
from dualmode.ctl.command_line.numbers import parse_int, parse_uint
from dualmode.ctl.command_line.words import split

GET = Command("get", help="", flags=[boolean("prefix", ""), number("limit", ""), text("order", "")])
ROOT = Command(
    "root",
    help="",
    shared_flags=[text("write-out", "", "simple", short="w"), boolean("hex", ""), duration("wait", "")],
    commands=[GET, Command("lease", help="", commands=[Command("grant", help="")])],
)


def parse(line: str) -> tuple[str, list[str], dict[str, object]]:
    """Return the command path, the positional arguments and the flags of a command line."""
    invocation = Invocation("root", ROOT, line.split())
    invocation.find()
    parsed = invocation.flags.parse(invocation.rest)
    return invocation.path, parsed.words, parsed.given


@pytest.mark.parametrize(
    ("line", "words", "given"),
    [
        ("get a --prefix --limit 3", ["a"], {"prefix": True, "limit": 3}),
        ("--prefix=true get a", ["a"], {"prefix": True}),
        ("--limit 0x10 get a", ["a"], {"limit": 16}),
        ("get --prefix true a", ["true", "a"], {"prefix": True}),
        ("get -w=json a", ["a"], {"write_out": "json"}),
        ("-wjson get a", ["a"], {"write_out": "json"}),
        ("-w json get --prefix=f a", ["a"], {"write_out": "json", "prefix": False}),
        ("get -- --prefix -a", ["--prefix", "-a"], {}),
        ("get a -", ["a", "-"], {}),
        ("get --order= a", ["a"], {"order": ""}),
        ("get --order --prefix a", ["a"], {"order": "--prefix"}),
        ("get --limit=1 --limit=2 --wait 1m", [], {"limit": 2, "wait": 60.0}),
    ],
)
def test_flags_parse_in_every_form_that_pflag_accepts(line: str, words: list[str], given: dict[str, object]) -> None:
    assert parse(line) == ("root get", words, given)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("get --limit", "flag needs an argument: --limit"),
        ("get -w", "flag needs an argument: 'w' in -w"),
        ("get --frob", "unknown flag: --frob"),
        ("get -x", "unknown shorthand flag: 'x' in -x"),
        ("get ---x", "bad flag syntax: ---x"),
        ("get --prefix=maybe", 'invalid argument "maybe" for "--prefix" flag'),
        ("get --limit=99999999999999999999", "value out of range"),
        ("--prefix get a", 'unknown command "a" for "root"'),  # `get` is taken for the value of an unknown flag
        ("lease frob", 'unknown command "frob" for "root lease"'),
    ],
)
def test_invalid_command_lines_are_usage_errors(line: str, message: str) -> None:
    with pytest.raises(UsageError) as raised:
        parse(line)
    assert message in str(raised.value)


def test_commands_can_be_abbreviated() -> None:
    assert parse("le gr")[0] == "root lease grant"


@pytest.mark.parametrize(
    ("line", "takes_value"), [("--limit", True), ("--prefix", False), ("--limit=1", False), ("--new", True)]
)
def test_only_non_boolean_or_unknown_flags_without_a_value_consume_the_next_argument(
    line: str, takes_value: bool
) -> None:
    assert Flags(GET.flags).takes_next_word(line) is takes_value


def test_integers_parse_as_in_go() -> None:
    assert [parse_int(digits) for digits in ("+7", "-7", "007")] == [7, -7, 7]
    # With base 0, the prefix selects the base.
    assert [parse_int(digits, 0) for digits in ("010", "0b11", "1_000")] == [8, 3, 1000]
    assert parse_uint("ffffffffffffffff", 16) == 2**64 - 1
    for invalid in ("", " 1", "1 ", "٣", "1_000", "0x1", "9223372036854775808", "9" * 5000):
        with pytest.raises(ValueError, match="ParseInt"):
            parse_int(invalid)
    with pytest.raises(ValueError, match="ParseUint"):
        parse_uint("-1")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (r'put k {"port":8080}', ["put", "k", '{"port":8080}']),
        (r'put k "a\tb \"c\""', ["put", "k", 'a\tb "c"']),
        (r"put k 'as it \n is'", ["put", "k", r"as it \n is"]),
        (r"put C:\dir it's", ["put", r"C:\dir", "it's"]),
        ('put k ""', ["put", "k", ""]),
    ],
)
def test_a_line_is_split_into_words(line: str, words: list[str]) -> None:
    """Quotes group only at the start of a word. Escapes are decoded in double quotes and nowhere else."""
    assert split(line) == words


@pytest.mark.parametrize("line", ['put k "never ends', "put k 'never ends", r'put k "\q"'])
def test_an_unclosed_quote_or_invalid_escape_is_refused(line: str) -> None:
    with pytest.raises(ValueError):
        split(line)
