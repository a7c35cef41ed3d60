"""The `user` commands, which manage users, their passwords and their roles."""

from __future__ import annotations

from typing import Final

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, text
from dualmode.ctl.commands.auth import call
from dualmode.ctl.errors import bad_arguments, check_count
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output import accounts as output
from dualmode.ctl.output.reply import line
from dualmode.ctl.terminal.standard_input import prompt_new_password, read_password


@command
async def add_user(
    session: Session, words: tuple[str, ...], interactive: bool, new_user_password: str, no_password: bool
) -> None:
    """Create a user."""
    check_count(words, 1, "user add command requires user name as its argument")
    name, colon, password = words[0].partition(":")
    if no_password or new_user_password:
        name, password = words[0], "" if no_password else new_user_password
    elif not colon:
        password = prompt_new_password(name) if interactive else read_password()
    elif not name:
        raise bad_arguments("empty user name is not allowed")
    elif not password:
        raise bad_arguments("empty password; --no-password creates a user that logs in only by certificate")
    options = authpb.UserAddOptions(no_password=no_password)
    async with session.client() as etcd:
        response = await call(
            etcd, pb.AuthUserAddRequest(name=name, password=password, options=options), pb.AuthUserAddResponse
        )
    session.show(output.header_only(response, f"User {name} created"))


@command
async def get_user(session: Session, words: tuple[str, ...], detail: bool) -> None:
    """Print a user's roles and, with `detail`, their permissions."""
    check_count(words, 1, "user get command requires user name as its argument")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthUserGetRequest(name=words[0]), pb.AuthUserGetResponse)
        if not detail:
            session.show(output.user(response, words[0]))
            return
        session.write(line(f"User: {words[0]}")())
        for role in response.roles:
            session.write(b"\n")
            permissions = await call(etcd, pb.AuthRoleGetRequest(role=role), pb.AuthRoleGetResponse)
            session.show(output.role(permissions, role))


@command
async def list_users(session: Session, words: tuple[str, ...]) -> None:
    """List the users."""
    check_count(words, 0, "user list command requires no arguments")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthUserListRequest(), pb.AuthUserListResponse)
    session.show(output.names(response, response.users))


@command
async def delete_user(session: Session, words: tuple[str, ...]) -> None:
    """Delete a user."""
    check_count(words, 1, "user delete command requires user name as its argument")
    async with session.client() as etcd:
        response = await call(etcd, pb.AuthUserDeleteRequest(name=words[0]), pb.AuthUserDeleteResponse)
        session.show(output.header_only(response, f"User {words[0]} deleted"))


@command
async def change_password(session: Session, words: tuple[str, ...], interactive: bool) -> None:
    """Change a user's password."""
    check_count(words, 1, "user passwd command requires user name as its argument")
    password = prompt_new_password(words[0]) if interactive else read_password()
    async with session.client() as etcd:
        response = await call(
            etcd, pb.AuthUserChangePasswordRequest(name=words[0], password=password), pb.AuthUserChangePasswordResponse
        )
    session.show(output.header_only(response, "Password updated"))


@command
async def grant_role(session: Session, words: tuple[str, ...]) -> None:
    """Grant a role to a user."""
    check_count(words, 2, "user grant command requires user name and role name as its argument")
    async with session.client() as etcd:
        response = await call(
            etcd, pb.AuthUserGrantRoleRequest(user=words[0], role=words[1]), pb.AuthUserGrantRoleResponse
        )
    session.show(output.header_only(response, f"Role {words[1]} is granted to user {words[0]}"))


@command
async def revoke_role(session: Session, words: tuple[str, ...]) -> None:
    """Revoke a role from a user."""
    check_count(words, 2, "user revoke-role requires user name and role name as its argument")
    async with session.client() as etcd:
        response = await call(
            etcd, pb.AuthUserRevokeRoleRequest(name=words[0], role=words[1]), pb.AuthUserRevokeRoleResponse
        )
    session.show(output.header_only(response, f"Role {words[1]} is revoked from user {words[0]}"))


def _interactive() -> Flag:
    return boolean("interactive", "Prompt for the password. If false, read it from standard input.", default=True)


USER: Final = Command(
    "user",
    help="Manage users and their roles.",
    commands=[
        Command(
            "add",
            add_user,
            "NAME[:PASSWORD]",
            flags=[
                _interactive(),
                text("new-user-password", "Password of the new user."),
                boolean("no-password", "Create a user that can authenticate only by certificate."),
            ],
            help="Create a user.",
        ),
        Command("delete", delete_user, "NAME", help="Delete a user."),
        Command(
            "get",
            get_user,
            "NAME",
            flags=[boolean("detail", "Also print the permissions of the user's roles.")],
            help="Print a user's roles.",
        ),
        Command("list", list_users, help="List all users."),
        Command(
            "passwd",
            change_password,
            "NAME",
            flags=[_interactive()],
            help="Change a user's password.",
        ),
        Command("grant-role", grant_role, "NAME ROLE", help="Grant a role to a user."),
        Command("revoke-role", revoke_role, "NAME ROLE", help="Revoke a role from a user."),
    ],
)
