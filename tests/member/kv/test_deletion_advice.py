"""The command in the error for a deletion that does not fit."""

import re
import subprocess

import pytest

from dualmode.errors import Code
from dualmode.member.kv.deletion_advice import refusal


def arguments_of(message):
    """Return the arguments that bash passes to the error's `ctl del`, or None if it has none."""
    found = re.search(r"`dualmode ctl del ([^`]*)`", message)
    return found and subprocess.check_output(["bash", "-c", f"printf '%s\\0' {found[1]}"]).split(b"\0")[:-1]


@pytest.mark.parametrize(
    ("part", "expected"),
    [
        ((b"old/", b"old/17/secret", b"old/23/secret"), [b"old/", b"old/2"]),
        ((b"a", b"a", b"abc"), [b"a", b"ab"]),
        ((b"\0", b"/a", b"/b"), [b"\x01", b"/b"]),
        ((b"-a", b"b", b"c"), [b"--", b"-a", b"c"]),
        ((b"+", b"+a", b"-c"), [b"--", b"+", b"-"]),
        ((b"$(a) `b` '\"\\\n", b"~\xff*a", b"~\xff*b"), [b"$(a) `b` '\"\\\n", b"~\xff*b"]),
        ((b"a\0b", b"c\0d", b"d\0e"), [b"a\x01", b"d"]),
        ((b"a\0b\0c", b"c", b"d"), [b"a\x01", b"d"]),
        ((b"a", b"c\0d", b"c\0e"), None),
        ((b"a", b"c", b"c\0"), None),
        ((b"a\0", b"a\0b", b"a\0c"), None),
        ((b"a", b"a\0b", b"a\0c"), None),
        ((b"a", b"a" * 2000, b"a" * 2001), None),
        (None, None),
    ],
)
def test_the_command_deletes_only_keys_of_the_part(part, expected):
    error = refusal(part, is_hidden=False, is_transaction=False)
    assert (error.code, arguments_of(error.message)) == (Code.RESOURCE_EXHAUSTED, expected)
    assert error.message.isascii()
    assert ("ctl del" in error.message) == (expected is not None)
    assert error.message.startswith("etcdserver: the disk is too full")
    assert "compact and defragment" in error.message
    assert ("first compact" in error.message) == (part is None)


@pytest.mark.parametrize("is_transaction", [False, True])
def test_the_command_for_a_transaction_warns_that_it_has_no_conditions(is_transaction):
    message = refusal((b"a", b"b", b"c"), is_hidden=False, is_transaction=is_transaction).message
    assert ("conditions" in message) == is_transaction


def test_a_key_that_zsh_would_expand_is_quoted():
    assert "del $'=a' b`" in refusal((b"=a", b"a", b"b"), is_hidden=False, is_transaction=False).message
