"""Does: users, roles and what they may do."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.client.values import Text, as_bytes, prefix_interval

ACCESS: Final = {"read": "READ", "write": "WRITE", "readwrite": "READWRITE"}


class AsyncUsers:
    """`etcd.users`: all calls raise `EtcdError`."""

    def __init__(self, call: Callable[..., Awaitable[Any]]) -> None:
        self._call = call

    async def _do(self, method: str, **fields: Any) -> Any:
        request, response = _messages(method)
        return await self._call(f"/etcdserverpb.Auth/{method}", request(**fields), response)

    async def add(self, name: str, password: str) -> None:
        """A new user."""
        await self._do("UserAdd", name=name, password=password)

    async def remove(self, name: str) -> None:
        """Deletes a user."""
        await self._do("UserDelete", name=name)

    async def names(self) -> list[str]:
        """All users."""
        return list((await self._do("UserList")).users)

    async def change_password(self, name: str, password: str) -> None:
        """Gives a user another password."""
        await self._do("UserChangePassword", name=name, password=password)

    async def roles_of(self, name: str) -> list[str]:
        """The roles of a user."""
        return list((await self._do("UserGet", name=name)).roles)

    async def give_role(self, name: str, role: str) -> None:
        """The user may do what the role may."""
        await self._do("UserGrantRole", user=name, role=role)

    async def take_role(self, name: str, role: str) -> None:
        """No longer."""
        await self._do("UserRevokeRole", name=name, role=role)

    async def roles(self) -> list[str]:
        """All roles."""
        return list((await self._do("RoleList")).roles)

    async def add_role(self, role: str) -> None:
        """A new role, which may do nothing yet."""
        await self._do("RoleAdd", name=role)

    async def remove_role(self, role: str) -> None:
        """Deletes a role."""
        await self._do("RoleDelete", role=role)

    async def allow(self, role: str, key: Text, *, access: str = "readwrite", prefix: bool = False) -> None:
        """Lets a role read, write or do both (`access`) with a key, or with all that begin with it."""
        first, end = prefix_interval(key) if prefix else (as_bytes(key), b"")
        permission = authpb.Permission(permType=ACCESS[access], key=first, range_end=end)
        await self._do("RoleGrantPermission", name=role, perm=permission)

    async def enable(self) -> None:
        """From now on every call needs a user. There must be a user `root` with the role `root`."""
        await self._do("AuthEnable")

    async def disable(self) -> None:
        """Everybody may do everything again."""
        await self._do("AuthDisable")


def _messages(method: str) -> tuple[Any, Any]:
    name = method if method.startswith("Auth") else f"Auth{method}"
    return getattr(pb, f"{name}Request"), getattr(pb, f"{name}Response")
