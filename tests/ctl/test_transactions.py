"""Parsing of the input of `txn`."""

from __future__ import annotations

import pytest

from dualmode.ctl.commands.transactions import comparison, operation, read_section
from dualmode.ctl.errors import CommandError


@pytest.mark.parametrize(
    ("text", "target", "result", "operand"),
    [
        ('mod("k") > "5"', 2, 1, 5),
        ('create("k") = "0"', 1, 0, 0),
        ('ver("k") != "2"', 0, 3, 2),
        ('value("k") < "x y"', 3, 2, b"x y"),
        ('lease("k") = "ff"', 4, 0, 255),
        ("val(k) = 1", 3, 0, b"1"),
        ('val( "k") = "1"', 3, 0, b"1"),
        ('val( "k" )\t=\t"1"', 3, 0, b"1"),
        ("val( k ) = 1", 3, 0, b"1"),
    ],
)
def test_a_comparison_is_parsed_into_its_target_operator_and_operand(text, target, result, operand):
    """`target` and `result` are values of etcd's `Compare.CompareTarget` and `Compare.CompareResult` enums."""
    compare = comparison(text)
    field = ("version", "create_revision", "mod_revision", "value", "lease")[target]
    assert (compare.key, compare.target, compare.result, getattr(compare, field)) == (b"k", target, result, operand)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "frob",
        'size("k") = "1"',
        'mod("k") ~ "1"',
        'mod("k") = "x"',
        'mod("k") == "1"',
        # Malformed quoting, which would otherwise compare a different key or value.
        "ver('k') = \"0\"",
        "value(k) = 'x'",
        'value("k") != "x',
        'value("k) != "x"',
        "value(`k`) = 1",
        "value( 'k') = 1",
    ],
)
def test_an_invalid_comparison_is_refused(text):
    with pytest.raises(CommandError):
        comparison(text)


def test_escapes_within_quotes_are_decoded():
    assert comparison(r'value("a\"b\x00") = "ж\n"').key == b'a"b\0'
    assert comparison(r'value("k") = "ж\n"').value == "ж\n".encode()


def test_a_quote_within_a_bare_key_is_literal():
    assert comparison("value(it's) = 1").key == b"it's"


def test_operations_accept_the_flags_of_their_commands():
    assert operation('put k "x y" --lease=ff').request_put.lease == 255
    assert operation("get --prefix k").request_range.range_end == b"l"
    assert operation("del k --prev-kv").request_delete_range.prev_kv
    assert operation("put k -- -1").request_put.value == b"-1"


@pytest.mark.parametrize("text", ["watch k", "put", "get k --frob", 'put k "x', "put k", "del k -h"])
def test_an_invalid_operation_is_refused(text):
    with pytest.raises(CommandError):
        operation(text)


def test_a_section_of_txn_input_must_end_with_an_empty_line():
    lines = iter(["a\n", " b \n", "\n", "c\n"])
    assert list(read_section(lines)) == ["a", "b"]
    with pytest.raises(CommandError, match="nothing was sent"):
        list(read_section(lines))
