"""A client that calls a member's handlers with a token, and the users for it."""

from __future__ import annotations

from typing import Any

import trio
import trio.testing

from dualmode.config.settings import AuthSettings
from dualmode.errors import RpcError
from dualmode.member.server import MemberServer
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.metadata import CallMetadata
from tests.member.auth.harness import READ, READWRITE, WRITE, permission

FAST_BCRYPT = AuthSettings(bcrypt_cost=4)


class Client:
    """A client that calls a member's methods with the listeners' access checks, and sends `token` if it is set."""

    def __init__(self, member: MemberServer, token: str | None = None) -> None:
        self.member = member
        self.token = token
        self._methods = {f"{method.service.split('.')[-1]}.{method.name}": method for method in member.methods()}

    def with_token(self, token: str | None) -> Client:
        return Client(self.member, token)

    def metadata(self) -> CallMetadata:
        return CallMetadata(() if self.token is None else ((b"token", self.token.encode()),))

    async def __call__(self, method_name: str, /, **fields: Any) -> Any:
        """Call a method and return its response, or raise RpcError."""
        method = self._methods[method_name]
        call = LocalCall(self.metadata())
        with trio.fail_after(20):
            method.handler(call, method.request(**fields).SerializeToString())  # type: ignore[unused-coroutine]
            return method.response.FromString(await call.result())

    async def error(self, method_name: str, /, **fields: Any) -> RpcError | None:
        """Call a method and return its error, or None if it succeeds."""
        try:
            await self(method_name, **fields)
        except RpcError as error:
            return error
        return None

    async def log_in(self, name: str, password: str) -> Client:
        """Log in and return a client that sends the new token."""
        return self.with_token((await self("Auth.Authenticate", name=name, password=password)).token)


async def set_up_users(client: Client) -> Client:
    """Create root and alice (read on r, write on w, both on b), and return a client logged in as root."""
    await client("Auth.UserAdd", name="root", password="secret")
    await client("Auth.UserGrantRole", user="root", role="root")
    await client("Auth.UserAdd", name="alice", password="wonder")
    await client("Auth.RoleAdd", name="reader")
    for kind, key, end in ((READ, b"r", b"s"), (WRITE, b"w", b"x"), (READWRITE, b"b", b"c")):
        await client("Auth.RoleGrantPermission", name="reader", perm=permission(kind, key, end))
    await client("Auth.UserGrantRole", user="alice", role="reader")
    for key in (b"r1", b"w1", b"b1", b"s1"):
        await client("KV.Put", key=key, value=b"old")
    await client("Auth.AuthEnable")
    return await client.log_in("root", "secret")
