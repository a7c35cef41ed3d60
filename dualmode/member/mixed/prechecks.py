"""Check requests before proposing them while etcd members omit checks at apply time (`state.missing_checks`).

A request that dualmode would refuse but those members would apply must not reach the log. Nor must a write while the
members' data differs, because a restarted etcd 3.4 can apply it after the alarm has been disarmed. Nor must one
that those members might refuse (`withdrawn_access.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError, copy_of, fixed_error
from dualmode.member.mixed.withdrawn_access import WithdrawnAccess
from dualmode.member.replica.pending_requests import PendingRequests
from dualmode.member.state import requests
from dualmode.member.state.alarms import CORRUPT
from dualmode.member.state.auth.authorization import Authorizer
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.auth.permissions import Permissions
from dualmode.member.state.kv import nested_ranges
from dualmode.member.state.kv.transaction import Transaction, parse_transaction
from dualmode.member.state.missing_checks import ALARM_TYPES, RANGES
from dualmode.member.state.quota import cost_bytes
from dualmode.member.state.replicated import ReplicatedState
from dualmode.member.state.requests import Request
from dualmode.rpc.calls import Reply, ReplyAround

#: etcd 3.5 panics when it applies an alarm of an unknown type.
_UNKNOWN_ALARM: Final = fixed_error(
    Code.INVALID_ARGUMENT, "etcdserver: unknown type of alarm, which would crash etcd members before 3.6"
)


class PrecheckingProposer:
    """A wrapper around `PendingRequests.propose` that first makes the checks that etcd members omit."""

    def __init__(self, pending: PendingRequests, state: ReplicatedState, has_etcd_peers: Callable[[], bool]) -> None:
        self._pending = pending
        self._state = state
        self._authorizer = Authorizer(state.accounts, state.store.leases)
        self._has_etcd_peers = has_etcd_peers
        self._withdrawn = WithdrawnAccess(state)

    def propose(self, message: bytes, request: Request, reply: Reply, caller: Caller = ANONYMOUS) -> None:
        """Propose a request like `PendingRequests.propose`, or raise the error with which it would be refused."""
        may_differ = self._may_differ(caller)
        if not (may_differ or self._state.missing_checks.for_proposals or self._state.alarms.is_corrupt):
            self._pending.propose(message, request, reply, caller)
            return
        if may_differ and caller.auth_revision > self._state.accounts.revision:
            # The token is from after a grant that this member has yet to apply, and would still be valid then.
            self._pending.when_readable(lambda: self._check_again(message, request, reply, caller), reply)
            return
        try:
            self._check(request, caller)
        except RpcError:
            if self._pending.can_read_now:
                raise
            # This member may lag, so check again after a linearizable read.
            self._pending.when_readable(lambda: self._check_again(message, request, reply, caller), reply)
        else:
            self._propose(message, request, reply, caller)

    def _may_differ(self, caller: Caller) -> bool:
        accounts = self._state.accounts
        return accounts.is_enabled and accounts.may_differ_on_etcd(caller) and self._has_etcd_peers()

    def _check_again(self, message: bytes, request: Request, reply: Reply, caller: Caller) -> None:
        self._check(request, caller)
        self._propose(message, request, reply, caller)

    def _check(self, request: Request, caller: Caller) -> None:
        """Run all permission and alarm checks on the current state, including those that are skipped at apply time."""
        state = self._state
        is_known = not isinstance(request, etcdserverpb.AlarmRequest) or 0 <= request.alarm <= CORRUPT
        if not is_known and state.missing_checks.for_proposals & ALARM_TYPES:
            raise _UNKNOWN_ALARM
        if not state.alarms.is_quiet:
            refusal = state.alarms.refusal(requests.kind_of(request), grows=cost_bytes(request) > 0)
            if refusal is not None:
                raise copy_of(refusal)
        if state.accounts.is_enabled:
            self._authorizer.check(request, caller)
        if self._may_differ(caller):
            self._withdrawn.check(request, caller)

    def _propose(self, message: bytes, request: Request, reply: Reply, caller: Caller) -> None:
        state = self._state
        if isinstance(request, etcdserverpb.LeaseRevokeRequest) and Permissions(state.accounts).is_root(caller):
            # Root may use an old JWT, which only some releases of etcd accept.
            caller = Caller(caller.username, max(caller.auth_revision, state.accounts.revision))
        if (
            isinstance(request, Transaction)
            and state.missing_checks.for_proposals & RANGES
            and nested_ranges.may_fail(request, state.accounts.is_enabled)
        ):
            original = etcdserverpb.TxnRequest.FromString(message)
            nested = nested_ranges.nested(original)
            reader = request.range_reader
            message, request = nested.SerializeToString(), parse_transaction(nested)
            request.range_reader = reader
            reply = _Unnested(reply, original)
        self._pending.propose(message, request, reply, caller)


class _Unnested(ReplyAround):
    """A reply that converts the response of a transaction with nested ranges back to the shape of the request."""

    def __init__(self, reply: Reply, request: etcdserverpb.TxnRequest) -> None:
        super().__init__(reply)
        self._request = request

    def reply(self, message: bytes) -> None:
        self._reply.reply(nested_ranges.unnested(message, self._request))
