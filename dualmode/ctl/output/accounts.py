"""Output of the `user`, `role` and `auth` commands."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.api.key_range import prefix_end
from dualmode.ctl.output.go_strings import quoted
from dualmode.ctl.output.reply import CommandResult, Fields, header_fields, line

#: The names of `authpb.Permission.Type` values.
PERMISSIONS: Final = {0: "READ", 1: "WRITE", 2: "READWRITE"}
_EVERYTHING: Final = b"\0"


def header_only(
    response: pb.AuthUserAddResponse
    | pb.AuthUserDeleteResponse
    | pb.AuthUserChangePasswordResponse
    | pb.AuthUserGrantRoleResponse
    | pb.AuthUserRevokeRoleResponse
    | pb.AuthRoleAddResponse
    | pb.AuthRoleDeleteResponse
    | pb.AuthRoleGrantPermissionResponse
    | pb.AuthRoleRevokePermissionResponse,
    text: str,
) -> CommandResult:
    """Format a response that has only a header, printing `text` in the simple format."""
    return CommandResult(line(text), response, lambda: header_fields(response.header))


def names(
    response: pb.AuthUserListResponse | pb.AuthRoleListResponse, found: Sequence[str], heading: str = ""
) -> CommandResult:
    """Format a list of user or role names, one per line."""
    fields = None
    if heading:

        def fields() -> Fields:
            return [
                *header_fields(response.header),
                (heading, " ".join(quoted(name.encode()) for name in found) or None),
            ]

    return CommandResult(lambda: "".join(f"{name}\n" for name in found).encode(), response, fields)


def user(response: pb.AuthUserGetResponse, name: str) -> CommandResult:
    """Format a user and its roles."""
    return CommandResult(line(f"User: {name}\nRoles:" + "".join(f" {role}" for role in response.roles)), response)


def role(response: pb.AuthRoleGetResponse, name: str) -> CommandResult:
    """Format a role and its permissions."""

    def simple() -> bytes:
        parts = [f"Role {name}\n".encode()]
        for title, kinds in ((b"KV Read:\n", (0, 2)), (b"KV Write:\n", (1, 2))):
            parts.append(title)
            parts += [
                b"\t" + interval(permission.key, permission.range_end) + b"\n"
                for permission in response.perm
                if permission.permType in kinds
            ]
        return b"".join(parts)

    def fields() -> Fields:
        lines = header_fields(response.header)
        for permission in response.perm:
            lines += [("PermType", f" {PERMISSIONS[permission.permType]}"), ("Key", quoted(permission.key))]
            lines.append(("RangeEnd", quoted(permission.range_end)))
        return lines

    return CommandResult(simple, response, fields)


def interval(key: bytes, range_end: bytes) -> bytes:
    """Format a permission's key or key range."""
    if not range_end:
        return key
    words = b"[%s, <open ended>" % key if range_end == _EVERYTHING else b"[%s, %s)" % (key, range_end)
    return words + (b" (prefix %s)" % key if prefix_end(key) == range_end else b"")


def auth_status(response: pb.AuthStatusResponse) -> CommandResult:
    """Format the authentication status and revision."""
    enabled = "true" if response.enabled else "false"
    return CommandResult(line(f"Authentication Status: {enabled}\nAuthRevision: {response.authRevision}"), response)
