"""The `role` commands, which manage roles and their key permissions."""

from __future__ import annotations

from typing import Final

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag
from dualmode.ctl.commands.auth import call
from dualmode.ctl.commands.key_ranges import RANGE_FLAGS, interval
from dualmode.ctl.errors import bad_arguments, check_count
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output import accounts as output

_KINDS: Final = {"read": 0, "write": 1, "readwrite": 2}


@command
async def add_role(session: Session, words: tuple[str, ...]) -> None:
    """Create a role."""
    check_count(words, 1, "role add command requires role name as its argument")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthRoleAddRequest(name=words[0]), pb.AuthRoleAddResponse)
        session.show(output.header_only(response, f"Role {words[0]} created"))


@command
async def get_role(session: Session, words: tuple[str, ...]) -> None:
    """Print a role's permissions."""
    check_count(words, 1, "role get command requires role name as its argument")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthRoleGetRequest(role=words[0]), pb.AuthRoleGetResponse)
        session.show(output.role(response, words[0]))


@command
async def list_roles(session: Session, words: tuple[str, ...]) -> None:
    """List the roles."""
    check_count(words, 0, "role list command requires no arguments")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthRoleListRequest(), pb.AuthRoleListResponse)
    session.show(output.names(response, response.roles, "Roles"))


@command
async def delete_role(session: Session, words: tuple[str, ...]) -> None:
    """Delete a role."""
    check_count(words, 1, "role delete command requires role name as its argument")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthRoleDeleteRequest(role=words[0]), pb.AuthRoleDeleteResponse)
        session.show(output.header_only(response, f"Role {words[0]} deleted"))


@command
async def grant_permission(session: Session, words: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Grant a role access to a key or range."""
    if len(words) < 3:
        raise bad_arguments("role grant command requires role name, permission type, and key [endkey] as its argument")
    kind = _KINDS.get(words[1].lower())
    if kind is None:
        raise bad_arguments(f"invalid permission type: {words[1]}")
    key, range_end = interval(words[2:], prefix, from_key)
    permission = authpb.Permission(permType=kind, key=key, range_end=range_end)
    async with session.client() as etcd:
        response = await call(
            etcd, pb.AuthRoleGrantPermissionRequest(name=words[0], perm=permission), pb.AuthRoleGrantPermissionResponse
        )
    session.show(output.header_only(response, f"Role {words[0]} updated"))


@command
async def revoke_permission(session: Session, words: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Revoke a role's access to a key or range."""
    if len(words) < 2:
        raise bad_arguments("role revoke-permission command requires role name and key [endkey] as its argument")
    key, range_end = interval(words[1:], prefix, from_key)
    async with session.client() as etcd:
        response = await call(
            etcd,
            pb.AuthRoleRevokePermissionRequest(role=words[0], key=key, range_end=range_end),
            pb.AuthRoleRevokePermissionResponse,
        )
    session.show(output.header_only(response, _revoked(words[0], key, range_end)))


def _revoked(role: str, key: bytes, range_end: bytes) -> str:
    begin, end = (bound.decode("utf-8", "surrogateescape") for bound in (key, range_end))
    if not range_end:
        return f"Permission of key {begin} is revoked from role {role}"
    if range_end == b"\0":
        return f"Permission of range [{begin}, <open ended> is revoked from role {role}"
    return f"Permission of range [{begin}, {end}) is revoked from role {role}"


def _range_flags() -> list[Flag]:
    return [
        *RANGE_FLAGS,
    ]


ROLE: Final = Command(
    "role",
    help="Manage roles and their permissions.",
    commands=[
        Command("add", add_role, "NAME", help="Create a role."),
        Command("delete", delete_role, "NAME", help="Delete a role."),
        Command("get", get_role, "NAME", help="Print a role's permissions."),
        Command("list", list_roles, help="List all roles."),
        Command(
            "grant-permission",
            grant_permission,
            "ROLE read|write|readwrite KEY [RANGE_END]",
            flags=[*_range_flags()],
            help="Grant a role access to a key or a range of keys.",
        ),
        Command(
            "revoke-permission",
            revoke_permission,
            "ROLE KEY [RANGE_END]",
            flags=[*_range_flags()],
            help="Revoke a role's access to a key or a range of keys.",
        ),
    ],
)
