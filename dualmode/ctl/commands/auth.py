"""The `auth` commands, and the helper through which `user` and `role` also call the Auth service."""

from __future__ import annotations

from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from dualmode.client.status import CallError
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.errors import check_count
from dualmode.ctl.output import accounts as output
from dualmode.ctl.output.reply import line
from dualmode.ctl.session import Session, command


async def call(etcd: EtcdClient, method: str, **fields: Any) -> Any:
    """Call `method` of the Auth service with a request built from `fields`, and return its response."""
    kind = method if method.startswith("Auth") else f"Auth{method}"
    request = getattr(pb, f"{kind}Request")(**fields)
    return await etcd.call(f"/etcdserverpb.Auth/{method}", request, getattr(pb, f"{kind}Response"))


@command
async def enable(session: Session, words: tuple[str, ...]) -> None:
    """Enable authentication, first creating the root role and granting it to the root user if necessary."""
    check_count(words, 0, "auth enable command does not accept any arguments")
    async with session.client() as etcd:
        try:
            await call(etcd, "AuthEnable")
        except CallError as error:
            if "root user does not have root role" not in error.message:
                raise
            try:
                await call(etcd, "RoleAdd", name="root")
            except CallError as failure:
                if "already exists" not in failure.message:
                    raise
            await call(etcd, "UserGrantRole", user="root", role="root")
            await call(etcd, "AuthEnable")
    session.write(line("Authentication Enabled")())


@command
async def disable(session: Session, words: tuple[str, ...]) -> None:
    """Disable authentication."""
    check_count(words, 0, "auth disable command does not accept any arguments")
    async with session.client() as etcd:
        await call(etcd, "AuthDisable")
    session.write(line("Authentication Disabled")())


@command
async def status(session: Session, words: tuple[str, ...]) -> None:
    """Print whether authentication is enabled."""
    check_count(words, 0, "auth status command does not accept any arguments")
    async with session.client() as etcd:
        session.show(output.auth_status(await call(etcd, "AuthStatus")))


AUTH: Final = Command(
    "auth",
    help="Enable, disable or inspect authentication.",
    commands=[
        Command("enable", enable, help="Enable authentication. The root user must exist."),
        Command("disable", disable, help="Disable authentication, keeping users and roles."),
        Command("status", status, help="Print whether authentication is enabled."),
    ],
)
