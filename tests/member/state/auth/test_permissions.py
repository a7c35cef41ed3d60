"""A user's effective permissions, computed from the user's roles."""

from __future__ import annotations

from typing import Any

import pytest

from dualmode.api import authpb
from dualmode.member.state.auth.user_permissions import is_permission_range, permissions_of
from tests.member.auth.harness import READ, READWRITE, WRITE, permission


def role(*permissions: Any) -> Any:
    return authpb.Role(name=b"r", keyPermission=permissions)


def test_read_and_write_permissions_are_merged_separately_across_roles() -> None:
    permissions = permissions_of(
        authpb.User(name=b"u", roles=["r", "s"]),
        [role(permission(READ, b"a", b"c"), permission(WRITE, b"x")), role(permission(READWRITE, b"c", b"d"))],
    )
    assert not permissions.is_root
    assert permissions.readable.intervals == [(b"a", b"d")]
    assert permissions.writable.intervals == [(b"c", b"d"), (b"x", b"x\0")]


def test_a_from_key_permission_is_open_ended() -> None:
    permissions = permissions_of(authpb.User(roles=["r"]), [role(permission(READ, b"m", b"\0"))])
    assert permissions.readable.intervals == [(b"m", None)]


def test_the_root_role_takes_effect_without_a_stored_role() -> None:
    assert permissions_of(authpb.User(roles=["a", "root"]), []).is_root


def test_a_user_without_roles_has_no_permissions() -> None:
    permissions = permissions_of(authpb.User(), [])
    assert (permissions.is_root, permissions.readable.intervals, permissions.writable.intervals) == (False, [], [])


def test_invalid_permissions_from_an_older_etcd_grant_nothing() -> None:
    """The cases are an empty key, a range that ends before it begins, and a permission type of a later version."""
    invalid = [permission(READ, b"", b"\0"), permission(READ, b"x", b"a"), permission(7, b"k")]
    assert permissions_of(authpb.User(roles=["r"]), [role(*invalid)]).readable.intervals == []


@pytest.mark.parametrize(
    ("key", "range_end", "is_valid"),
    [
        (b"", b"", False),
        (b"", b"\0", False),
        (b"", b"z", False),
        (b"a", b"", True),
        (b"a", b"b", True),
        (b"a", b"\0", True),
        (b"\0", b"\0", True),
        (b"a", b"a", False),
        (b"b", b"a", False),
        (b"a", b"a\0", True),
    ],
)
def test_permission_ranges_are_validated(key: bytes, range_end: bytes, is_valid: bool) -> None:
    """The key must not be empty, and the range end must be absent, the open-ended zero byte, or after the key."""
    assert is_permission_range(key, range_end) is is_valid
