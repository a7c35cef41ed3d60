"""The checks of alarms and permissions that precede an entry's effect, as any release of etcd makes them."""

from __future__ import annotations

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.alarms import Alarms
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.authorization import AttachedKeys, Authorizer
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.auth.user_permissions import is_permission_range
from dualmode.member.state.kv import nested_ranges
from dualmode.member.state.kv.transaction import Transaction
from dualmode.member.state.missing_checks import (
    ALARM_TYPES,
    ALL_CHECKS,
    NESTED_SPACE,
    PERMISSIONS_UNDER_ALARM,
    ROOT_REVOCATIONS,
)
from dualmode.member.state.quota import cost_bytes
from dualmode.member.state.requests import Request


class EntryChecks:
    """The checks on one state of the users, the leases and the alarms. They change nothing."""

    def __init__(self, accounts: Accounts, attached: AttachedKeys, alarms: Alarms) -> None:
        self._accounts = accounts
        self._alarms = alarms
        self._authorizer = Authorizer(accounts, attached)

    def refusal(self, request: Request, caller: Caller, omitted: int) -> RpcError | None:
        """Return the error of a release that lacks the `omitted` checks (`missing_checks`), or None if it has none."""
        alarms = self._alarms
        types = alarms.in_force if omitted & ALARM_TYPES else alarms.types
        if types:
            grows = cost_bytes(request, not omitted & NESTED_SPACE) > 0
            refusal = alarms.refusal(requests.kind_of(request), grows, types)
            if refusal is not None:
                return refusal
        if self._accounts.is_enabled and not (types and omitted & PERMISSIONS_UNDER_ALARM):
            try:
                self._authorizer.check(request, caller, omitted)
            except RpcError as error:
                return errors.copy_of(error)
        return None

    def may_be_refused(self, request: Request, caller: Caller) -> bool:
        """Return whether some release refuses a request."""
        return self.refusal(request, caller, ROOT_REVOCATIONS) is not None

    def may_be_applied(self, request: Request, caller: Caller) -> bool:
        """Return whether some etcd member might apply a request that `may_be_refused`."""
        refusal = self.refusal(request, caller, ALL_CHECKS & ~ROOT_REVOCATIONS)
        if refusal is None:
            return True
        # Before 3.7, only the responding member checks the permissions of a transaction's ranges.
        is_denied = refusal == errors.PERMISSION_DENIED
        return is_denied and isinstance(request, Transaction) and nested_ranges.may_fail(request, True)


def is_empty_grant(request: Request) -> bool:
    """Return whether a request grants a permission for no key at all, which only some releases before 3.6 accept."""
    if not isinstance(request, etcdserverpb.AuthRoleGrantPermissionRequest):
        return False
    return request.HasField("perm") and not is_permission_range(request.perm.key, request.perm.range_end)


def reads_at_revision(request: Request) -> bool:
    """Return whether a transaction has a range at a given revision. If that fails, etcd before 3.7 may still write."""
    return isinstance(request, Transaction) and nested_ranges.may_fail(request, False)
