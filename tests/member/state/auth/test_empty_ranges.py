"""Empty ranges are authorized exactly as etcd 3.4.23 and 3.5.30 authorize them."""

from __future__ import annotations

import pytest

from dualmode.api import authpb
from dualmode.member.state.auth.empty_ranges import PermissionTree
from dualmode.member.state.auth.user_permissions import KeySet, permissions_of

SINGLE_KEYS = [(bytes((letter,)), bytes((letter, 0))) for letter in b"mgtcpwek"]


@pytest.mark.parametrize(
    ("intervals", "low", "highs"),
    [
        ([], b"n", b""),
        ([(b"m", b"zz")], b"n", b"abcdefghijklmn"),
        ([(b"m", b"zz")], b"a", b""),
        ([(b"c", b"c\0"), (b"m", b"zz")], b"n", b"defghijklmn"),
        ([(b"c", b"c\0"), (b"m", None)], b"n", b"defghijklmn"),
        ([(b"m", b"zz"), (b"c", b"c\0")], b"n", b"abcdefghijklmn"),
    ],
)
def test_allowed_ends_of_an_empty_range_match_etcd(
    intervals: list[tuple[bytes, bytes | None]], low: bytes, highs: bytes
) -> None:
    """`highs` lists the one-letter range ends, none after `low`, that etcd allows with the permitted `intervals`."""
    tree = PermissionTree(intervals)
    assert bytes(high for high in range(ord("a"), low[0] + 1) if tree.allows(low, bytes((high,)))) == highs
    keys = KeySet(intervals)
    assert bytes(high for high in range(ord("a"), low[0] + 1) if keys.covers(low, bytes((high,)))) == highs


def test_an_empty_range_is_allowed_exactly_at_each_permitted_key() -> None:
    """The tree holds the first `count` single-key permissions. The range [key, key) is allowed for only those keys."""
    for count in range(1, len(SINGLE_KEYS) + 1):
        tree = PermissionTree(SINGLE_KEYS[:count])
        found = [low for low, _ in SINGLE_KEYS if tree.allows(low, low)]
        assert found == [low for low, _ in SINGLE_KEYS[:count]]


def test_an_empty_range_at_the_end_of_the_only_permission_is_denied() -> None:
    assert not KeySet([(b"a", b"c")]).covers(b"c", b"b")


def test_invalid_permissions_from_an_older_etcd_grant_nothing_and_hide_no_others() -> None:
    ranges = [(b"", b"z"), (b"c", b"a"), (b"m", b"\0"), (b"m", b"n")]
    role = authpb.Role(keyPermission=[{"key": key, "range_end": range_end} for key, range_end in ranges])
    assert permissions_of(authpb.User(), [role]).readable.intervals == [(b"m", None)]
