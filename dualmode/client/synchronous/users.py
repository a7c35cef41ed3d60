"""Does: users, roles and what they may do."""

from __future__ import annotations

from dualmode.client.core.link import finish
from dualmode.client.public.users import AsyncUsers
from dualmode.client.values import Text


class Users:
    """`etcd.users`: all calls raise `EtcdError`."""

    def __init__(self, users: AsyncUsers) -> None:
        self._inner = users

    def add(self, name: str, password: str) -> None:
        """A new user."""
        finish(self._inner.add(name, password))

    def remove(self, name: str) -> None:
        """Deletes a user."""
        finish(self._inner.remove(name))

    def names(self) -> list[str]:
        """All users."""
        return finish(self._inner.names())

    def change_password(self, name: str, password: str) -> None:
        """Gives a user another password."""
        finish(self._inner.change_password(name, password))

    def roles_of(self, name: str) -> list[str]:
        """The roles of a user."""
        return finish(self._inner.roles_of(name))

    def give_role(self, name: str, role: str) -> None:
        """The user may do what the role may."""
        finish(self._inner.give_role(name, role))

    def take_role(self, name: str, role: str) -> None:
        """No longer."""
        finish(self._inner.take_role(name, role))

    def roles(self) -> list[str]:
        """All roles."""
        return finish(self._inner.roles())

    def add_role(self, role: str) -> None:
        """A new role, which may do nothing yet."""
        finish(self._inner.add_role(role))

    def remove_role(self, role: str) -> None:
        """Deletes a role."""
        finish(self._inner.remove_role(role))

    def allow(self, role: str, key: Text, *, access: str = "readwrite", prefix: bool = False) -> None:
        """Lets a role read, write or do both (`access`) with a key, or with all that begin with it."""
        finish(self._inner.allow(role, key, access=access, prefix=prefix))

    def enable(self) -> None:
        """From now on every call needs a user. There must be a user `root` with the role `root`."""
        finish(self._inner.enable())

    def disable(self) -> None:
        """Everybody may do everything again."""
        finish(self._inner.disable())
