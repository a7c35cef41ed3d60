"""Find the entries that etcd had not applied yet, and whose result is uncertain. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.auth.simple_tokens import SimpleTokens
from dualmode.member.state import requests
from dualmode.member.state.alarms import Alarms
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.authorization import AttachedKeys
from dualmode.member.state.auth.management import Management, depends_on_order
from dualmode.member.state.buckets import BucketRows, ScratchRows
from dualmode.member.state.cluster.conf_changes import change_members, updates_learner
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.entry_checks import EntryChecks, is_empty_grant, reads_at_revision
from dualmode.member.state.kv.transaction import PUT, TXN, Transaction
from dualmode.member.state.requests import Decoded, Request
from dualmode.raft import ConfChange, Entry, EntryType


def first_dependent_entry(rows: BucketRows, attached: AttachedKeys, entries: Iterable[Entry]) -> int | None:
    """Return the index of the first of `entries` whose result may depend on the release, or None.

    `rows` and `attached` are the state before the entries, and are not changed.
    """
    preview = _Preview(ScratchRows(rows), attached)
    for entry in entries:
        if entry.type == EntryType.CONF_CHANGE:
            if preview.follow_change(ConfChange.decode(entry.data)):
                return entry.index
        elif entry.type == EntryType.NORMAL and entry.data:
            with suppress(DecodeError):  # The caller reports that, if the entry is committed.
                if preview.follow_request(requests.decode(entry.data)):
                    return entry.index
    return None


class _Preview:
    """The state that decides whether an entry is refused. Each method returns whether the releases could disagree.

    No transaction is executed, so a key counts as attached to every lease to which an entry might attach it.
    """

    def __init__(self, rows: BucketRows, attached: AttachedKeys) -> None:
        self._attached = attached
        self._added: dict[int, set[bytes]] = {}
        self._membership = Membership(rows)
        self._alarms = Alarms(rows)
        self._management = Management(Accounts(rows), SimpleTokens(0, lambda: 0.0), lambda password: b"")
        self._checks = EntryChecks(self._management.accounts, self, self._alarms)

    def first_key(self, lease_id: int, low: bytes, high: bytes | None) -> bytes | None:
        found = [key for key in self._added.get(lease_id, ()) if low <= key and (high is None or key < high)]
        stored = self._attached.first_key(lease_id, low, high)
        return min(found if stored is None else [*found, stored], default=None)

    def follow_change(self, change: ConfChange) -> bool:
        is_dependent = updates_learner(self._membership, change)
        change_members(self._membership, change)
        return is_dependent

    def follow_request(self, decoded: Decoded) -> bool:
        request, caller = decoded.request, decoded.caller
        if request is None:
            return False
        is_refused = self._checks.may_be_refused(request, caller)
        for put in _puts_of(request):
            if put.lease:
                self._added.setdefault(put.lease, set()).add(put.key)
        if is_refused:
            return self._checks.may_be_applied(request, caller)
        if is_empty_grant(request) or reads_at_revision(request):
            return True
        with suppress(RpcError):
            if isinstance(request, etcdserverpb.AuthRoleGrantPermissionRequest) and request.HasField("perm"):
                if depends_on_order(self._management.accounts.role(request.name), request.perm):
                    return True
                self._management.grant_permission(request)
            elif isinstance(request, etcdserverpb.AlarmRequest):
                self._alarms.apply(request)
            elif change := self._management.effects.get(requests.kind_of(request)):
                change(request)
        return False


def _puts_of(request: Request) -> Iterator[etcdserverpb.PutRequest]:
    if isinstance(request, etcdserverpb.PutRequest):
        yield request
    elif isinstance(request, Transaction):
        for operation in (*request.success, *request.failure):
            if operation.kind in (PUT, TXN):
                yield from _puts_of(operation.request)
