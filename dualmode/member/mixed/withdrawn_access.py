"""Refuse a write that relies on access which a grant may have withdrawn on etcd members only.

A grant replaces only the first permission for its key, and otherwise adds another for the same range. Members can
disagree on which one is first, but each has the access of a range's latest grant. So only that access is certain. It is
derived from the role alone, and therefore survives restarts and snapshots, and ends when the range is revoked.
"""

from __future__ import annotations

from dualmode.api import authpb
from dualmode.errors import Code, RpcError
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.authorization import Authorizer
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.auth.user_permissions import READWRITE
from dualmode.member.state.buckets import ScratchRows
from dualmode.member.state.replicated import ReplicatedState
from dualmode.member.state.requests import Request


def certain_permissions(role: authpb.Role) -> tuple[list[authpb.Permission], list[bytes]]:
    """Return the permissions of `role` that every member has, and the first key of each range that lacks some."""
    by_range: dict[tuple[bytes, bytes], list[int]] = {}
    first_ends: dict[bytes, bytes] = {}
    for permission in role.keyPermission:
        by_range.setdefault((permission.key, permission.range_end), []).append(permission.permType)
        first_ends.setdefault(permission.key, permission.range_end)
    certain, doubtful = [], []
    for (key, end), kinds in by_range.items():
        # The latest grant was added last, unless it has replaced the first permission for the key.
        limits = {kinds[-1], *(kinds[:1] if first_ends[key] == end else ())} - {READWRITE}
        if len(limits) < 2:
            certain.append(authpb.Permission(permType=min(limits, default=READWRITE), key=key, range_end=end))
        if limits and len(set(kinds)) > 1:
            doubtful.append(key)
    return certain, doubtful


class WithdrawnAccess:
    """The check of requests against the permissions that every member is certain to have."""

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        #: The auth revision from which the following were derived.
        self._revision = 0
        self._authorizer = Authorizer(state.accounts, state.store.leases)
        self._doubtful_keys: dict[str, list[bytes]] = {}

    def check(self, request: Request, caller: Caller) -> None:
        """Raise RpcError if this member's permission for `request` may be lacking on others."""
        accounts = self._state.accounts
        if self._revision != accounts.revision:
            self._derive()
        try:
            self._authorizer.check(request, caller)
        except RpcError:
            user = accounts.user(caller.username) or authpb.User()
            ranges = ", ".join(
                f"{key.decode(errors='backslashreplace')!r} in the role {role}"
                for role in user.roles
                for key in self._doubtful_keys.get(role, ())
            )
            raise RpcError(
                Code.PERMISSION_DENIED,
                f"etcd members might drop this write, because a grant has reduced the range that starts at {ranges}. "
                "As root, revoke that range with `dualmode ctl role revoke-permission`, and then grant it again",
            ) from None

    def _derive(self) -> None:
        state = self._state
        certain_accounts, self._doubtful_keys = Accounts(ScratchRows(state.store)), {}
        for role in state.accounts.roles():
            certain, doubtful = certain_permissions(role)
            if doubtful:
                certain_accounts.put_role(authpb.Role(name=role.name, keyPermission=certain))
                self._doubtful_keys[role.name.decode()] = doubtful
        self._authorizer = Authorizer(certain_accounts, state.store.leases)
        self._revision = state.accounts.revision
