"""The parser of the transcript format: cases, directives and expected output."""

from __future__ import annotations

import pytest

from tests.raft.language.cases import TranscriptError, boolean, integer, parse_directive, read_cases, rewrite
from tests.raft.language.output import Output


@pytest.mark.parametrize(
    ("directive", "arguments"),
    [
        ("command", []),
        ("command  a  b ", [("a", ()), ("b", ())]),
        ("command a= b", [("a", ("",)), ("b", ())]),
        ("command a=x,y", [("a", ("x,y",))]),
        ("command k=(1, (2,3), x)", [("k", ("1", "(2,3)", "x"))]),
        ("command k=()", [("k", ("",))]),
        ("command k=(a,)", [("k", ("a", ""))]),
        ("command k=(a) l=(b) k=c", [("k", ("a",)), ("l", ("b",)), ("k", ("c",))]),
        ("command k=( a , b )", [("k", (" a ", "b "))]),
        ("command k=(a)l", [("k", ("a",)), ("l", ())]),
    ],
)
def test_directive_arguments_are_parsed(directive: str, arguments: list[tuple[str, tuple[str, ...]]]) -> None:
    """A directive is a transcript's command line. Its arguments are `key`, `key=value` or `key=(value, value)`."""
    command, parsed = parse_directive(directive)
    assert command == "command"
    assert [(argument.key, argument.values) for argument in parsed] == arguments


@pytest.mark.parametrize("directive", ["command =x", "command a =x", "command k=(a", "command k=((a)"])
def test_an_invalid_directive_is_rejected(directive: str) -> None:
    with pytest.raises(TranscriptError):
        parse_directive(directive)


def _outputs(text: str) -> list[tuple[str, str, str]]:
    return [(case.command, case.input, case.expected) for case in read_cases(text)]


@pytest.mark.parametrize(
    ("text", "cases"),
    [
        ("", []),
        ("# only a comment\n\n", []),
        ("a", [("a", "", "")]),
        ("a\n----\nout\n", [("a", "", "out\n")]),
        ("a\r\n----\r\nout\r\n\r\nb\r\n----\r\n", [("a", "", "out\n"), ("b", "", "")]),
        ("a\n # in\n\n more \n----\nout", [("a", "# in\n\n more", "out\n")]),
        ("a\n---- \n----\nout\n", [("a", "----", "out\n")]),
        ("a\n----\n\nb\n----\nout\n \nc\n----\n", [("a", "", ""), ("b", "", "out\n"), ("c", "", "")]),
        ("a\n----\n----\none\n\ntwo\n----\n----\n\nb\n----\n", [("a", "", "one\n\ntwo\n"), ("b", "", "")]),
        ("a\n----\n----\none\n----\ntwo\n----\n----\n", [("a", "", "one\n----\ntwo\n")]),
        ("subtest x\n\na\n----\nout\n\nsubtest end\n", [("a", "", "out\n")]),
        ("#c \\\na b\\\n  c\\\n", [("a", "", "")]),
    ],
)
def test_transcript_text_is_split_into_cases(text: str, cases: list[tuple[str, str, str]]) -> None:
    """A case is a command line, its input, "----" and the expected output, parsed as (command, input, output).

    A blank line ends the output, unless the output is enclosed in doubled "----" lines.
    """
    assert _outputs(text) == cases


def test_a_transcript_directive_continues_on_the_next_line_after_a_backslash() -> None:
    (case,) = read_cases("a b=1 \\\n  c\\\nd\n----\n")
    assert [argument.key for argument in case.arguments] == ["b", "c", "d"]
    assert case.line == 1


@pytest.mark.parametrize("text", ["a\n----\n----\nout\n", "a\n----\n----\nout\n----\n----\nb\n", "a =\n----\n"])
def test_an_invalid_transcript_is_rejected(text: str) -> None:
    """The texts have an unclosed doubled "----" block, no blank line after such a block, and an empty argument key."""
    with pytest.raises(TranscriptError):
        read_cases(text)


def test_lookup_returns_the_first_argument_and_requires_exactly_one_value() -> None:
    (case,) = read_cases("a k=1 k=2 l=(1,2) m\n----\n")
    assert case.lookup("k") == "1"
    for key in ("l", "m", "n"):
        with pytest.raises(TranscriptError):
            case.lookup(key)


def test_booleans_and_integers_are_parsed() -> None:
    assert boolean("t") is True
    assert boolean("FALSE") is False
    assert integer("007") == 7
    for reader in (boolean, integer):
        with pytest.raises(TranscriptError):
            reader("yes")


@pytest.mark.parametrize("output", ["", "one\n", "one\n\ntwo\n", "one\n----\n\ntwo\n", " \n"])
def test_a_rewritten_transcript_round_trips(output: str) -> None:
    text = "# first\na\nin\n----\nold\n\nb\n----\n\n"
    written = rewrite(text, read_cases(text), [output, "other\n"])
    assert [case.expected for case in read_cases(written)] == [output, "other\n"]
    assert written.startswith("# first\na\nin\n----\n")


def test_output_is_filtered_by_log_level_and_indented_in_blocks() -> None:
    """Level 2 is WARN, and level 5 is NONE."""
    output = Output()
    output.level = 2
    output.info("unheard")
    with output.indented():
        output.warning("heard")
        output.write("no newline")
    with output.indented():
        output.debug("nothing, so no block")
    assert output.take() == "  WARN heard\n  no newline\n"
    output.level = 5
    output.fatal("muted")
    assert output.take() == ""
