"""The effect of each log entry on the store, and its response. Both are identical on every member.

A table maps each kind of request to a method, which returns the serialized response or raises `RpcError` without
changing anything. The replica calls the applier inside an apply batch. With authentication enabled, each entry is
authorized first, because users and roles may have changed since it was proposed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple, cast

from dualmode import errors
from dualmode.api import etcdserverpb, membershippb
from dualmode.errors import RpcError, copy_of
from dualmode.member.state import leases as lease_apply
from dualmode.member.state import requests
from dualmode.member.state.alarms import Alarms
from dualmode.member.state.auth.authorization import Authorizer
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.auth.management import Management, check_grant
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.downgrade import Downgrade, parse_version
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.state.kv import ranges, transaction_run, writes
from dualmode.member.state.kv.fast_path import SimplePut
from dualmode.member.state.kv.ranges import ReadView
from dualmode.member.state.kv.transaction import DELETE_RANGE, PUT, Operation, Transaction
from dualmode.member.state.kv.writes import WriteView
from dualmode.member.state.leases import LeaseRegistry
from dualmode.member.state.missing_checks import NESTED_SPACE, PERMISSIONS_UNDER_ALARM, PERMITTED_KEYS, MissingChecks
from dualmode.member.state.quota import UNLIMITED, Quota, cost_bytes
from dualmode.member.state.requests import Request
from dualmode.storage.mvcc.head_cache import head_rows
from dualmode.storage.mvcc.large_deletion import LargeDeletion
from dualmode.storage.mvcc.store import Store


class DeletionPace(NamedTuple):
    """Which deletions are prepared incrementally, and in what steps. Simulations make small ones take that path."""

    #: The fewest keys of a deletion that is prepared.
    min_keys: int = 1000
    #: The number of keys processed between two checks of the clock.
    step_keys: int = 100
    #: How long one step may hold the event loop, and the pause after it.
    step_seconds: float = 0.001
    pause_seconds: float = 0.0


DEFAULT_DELETION_PACE: Final = DeletionPace()


class Operations(NamedTuple):
    """Numbers of operations by kind. `put_bytes` is the size of the keys and values that were put."""

    puts: int = 0
    deletes: int = 0
    ranges: int = 0
    put_bytes: int = 0


def operations_of(done: Iterable[Operation]) -> Operations:
    """Count a flat list of operations as etcd's metrics do.

    Returning or keeping the previous record counts as a range.
    """
    puts = deletes = ranges = put_bytes = 0
    for operation in done:
        request = operation.request
        if operation.kind == PUT:
            puts += 1
            put_bytes += len(request.key) + len(request.value)
            ranges += bool(request.prev_kv or request.ignore_value or request.ignore_lease)
        elif operation.kind == DELETE_RANGE:
            deletes += 1
            ranges += bool(request.prev_kv)
        else:
            ranges += 1
    return Operations(puts, deletes, ranges, put_bytes)


Effect = Callable[[Any], bytes]


class ApplyCounts:
    """Totals of applied operations for the metrics, including those in transactions.

    Range requests are counted apart.
    """

    __slots__ = ("deletes", "put_bytes", "puts", "ranges", "txns")

    def __init__(self) -> None:
        self.puts = self.deletes = self.ranges = self.txns = 0
        #: The size of all keys and values that were put.
        self.put_bytes = 0

    def add(self, operations: Operations) -> None:
        """Add the operations of one request. It counts as a transaction only if it has more than one operation."""
        self.puts += operations.puts
        self.deletes += operations.deletes
        self.ranges += operations.ranges
        self.put_bytes += operations.put_bytes
        self.txns += operations.puts + operations.deletes + operations.ranges > 1


class Applier:
    """The replicated state machine: all state that log entries change, and the effect of each kind of entry."""

    def __init__(
        self,
        store: Store,
        leases: LeaseRegistry,
        alarms: Alarms,
        membership: Membership,
        headers: ResponseHeaders,
        management: Management,
        quota: Quota = UNLIMITED,
        on_quota_exceeded: Callable[[], None] = lambda: None,
        deletion_pace: DeletionPace = DEFAULT_DELETION_PACE,
    ) -> None:
        """`on_quota_exceeded` is called within the apply batch, after applying a request that exceeds the quota."""
        self.store = store
        self._leases = leases
        self.alarms = alarms
        self.membership = membership
        self.headers = headers
        self.counts = ApplyCounts()
        self.downgrade = Downgrade(store)
        self.quota = quota
        self.deletion_pace = deletion_pace
        self.on_quota_exceeded = on_quota_exceeded
        self.accounts = management.accounts
        self.missing_checks = MissingChecks(store)
        self._authorizer = Authorizer(management.accounts, store.leases, self.missing_checks)
        self._management = management
        #: The index of the entry being applied.
        self._index = 0
        #: The next entry's deletion, if it has been prepared incrementally.
        self.prepared: LargeDeletion | None = None
        self.effects: dict[int, Effect] = {
            requests.PUT: self._put,
            requests.DELETE_RANGE: self._delete_range,
            requests.TXN: self._txn,
            requests.COMPACTION: self._compaction,
            requests.LEASE_GRANT: self._lease_grant,
            requests.LEASE_REVOKE: self._lease_revoke,
            requests.LEASE_CHECKPOINT: self._lease_checkpoint,
            requests.ALARM: self._alarm,
            requests.AUTHENTICATE: self._authenticate,
            requests.CLUSTER_VERSION_SET: self._cluster_version_set,
            requests.CLUSTER_MEMBER_ATTR_SET: self._member_attributes_set,
            requests.DOWNGRADE_INFO_SET: self._downgrade_info_set,
            requests.MISSING_CHECKS_SET: self._missing_checks_set,
            requests.AUTH_ROLE_GRANT_PERMISSION: self._role_grant_permission,
        }

        self.effects |= {kind: self._managing(change) for kind, change in management.effects.items()}

    def _header_field(self) -> bytes:
        return self.headers.field(self.store.revision)

    def _put(self, request: Any) -> bytes:
        store = self.store
        previous, counts = None, self.counts
        if type(request) is SimplePut:  # needs no checks
            store.put(request.key, request.value)
            counts.puts += 1
            counts.put_bytes += len(request.key) + len(request.value)
        else:
            writes.check_lease(self._leases, request)
            writes.check_put(store, self._leases, request)
            previous = writes.put(store, request)
            counts.add(operations_of([Operation(PUT, request)]))
        header = self.headers.field(store.revision)
        return header if previous is None else header + ranges.field(previous)

    def is_large(self, request: Request | None) -> bool:
        """Return whether a request may delete so many keys that it should be prepared. Ignores the open batch."""
        maximum = self.deletion_pace.min_keys
        if isinstance(request, etcdserverpb.DeleteRangeRequest):
            interval = head_rows(request.key, request.range_end)
            return bool(request.range_end) and self.store.backend.count_page(*interval, maximum)[0] >= maximum
        if isinstance(request, Transaction):
            branches = transaction_run.only_deletion(request.success), transaction_run.only_deletion(request.failure)
            return any(self.is_large(operation) for operation in branches)
        return isinstance(request, etcdserverpb.LeaseRevokeRequest) and self.store.leases.has_many(request.ID, maximum)

    def prepare(self, request: Request, caller: Caller) -> bool:
        """Start a large deletion between apply batches. Step `prepared` until it is done, then apply the request.

        Returns False if the request will be refused or turns out not to be large.
        """
        if self._refusal(request, caller) is not None:
            return False
        if isinstance(request, Transaction):
            branch = request.success if transaction_run.holds(self.store, request) else request.failure
            deletion = transaction_run.only_deletion(branch)
            if deletion is None or not self.is_large(deletion):
                return False
            request = deletion
        if isinstance(request, etcdserverpb.DeleteRangeRequest):
            self.prepared = self.store.prepare_deletion(request.key, request.range_end, request.prev_kv)
        else:
            assert isinstance(request, etcdserverpb.LeaseRevokeRequest), "no other request is large"
            self.prepared = self.store.prepare_lease_deletion(request.ID)
        return True

    def _delete_range(self, request: etcdserverpb.DeleteRangeRequest) -> bytes:
        self.counts.add(operations_of([Operation(DELETE_RANGE, request)]))
        if self.prepared is not None:
            deletion, self.prepared = self.prepared, None
            self.store.delete_prepared(deletion)
            return writes.delete_range_response(self._header_field(), deletion.count, deletion.previous)
        return writes.delete_range(self.store, request, self._header_field)

    def _txn(self, transaction: Transaction) -> bytes:
        store, puts = self.store, transaction.puts
        taken = transaction_run.holds(store, transaction)
        if self.prepared is not None:
            deletion, self.prepared = self.prepared, None
            store.delete_prepared(deletion)
            body = transaction_run.deletion_response(store, taken, deletion.count, deletion.previous)
            done = Operations(deletes=1)
        elif taken and puts is not None:
            # The common case: plain puts need no checks and do not depend on each other.
            store.put_all(puts)
            body = transaction_run.puts_response(store.revision, len(puts))
            done = Operations(puts=len(puts), put_bytes=sum([len(key) + len(value) for key, value in puts]))
        else:
            path = transaction_run.evaluate(store, transaction, taken)
            transaction_run.check(store, self._leases, transaction, path, store.compacted, self._is_since_3_6)
            store.begin_transaction()
            body = transaction_run.execute(store, transaction, path)
            store.commit_transaction()
            done = operations_of(transaction_run.on_path(transaction, path))
        self.counts.add(done)
        compares = len(transaction.compares)
        self.counts.ranges += compares
        self.counts.txns += compares > 1  # etcd reads the comparisons in a separate transaction
        return self.headers.field(store.revision) + body

    def read_only_txn(self, transaction: Transaction, reads: ReadView | None = None) -> bytes:
        """Execute a read-only transaction outside the log and return its response. `reads` can bound what it reads."""
        view = reads or self.store
        path = transaction_run.evaluate(view, transaction, transaction_run.holds(view, transaction))
        store = self.store
        transaction_run.check(store, self._leases, transaction, path, store.compacted, self._is_since_3_6)
        # Count before reading, because a large read raises and is then finished incrementally.
        ranges_read = operations_of(transaction_run.on_path(transaction, path)).ranges
        self.counts.add(Operations(ranges=len(transaction.compares) + ranges_read))
        return self._header_field() + transaction_run.execute(cast(WriteView, view), transaction, path)

    def _compaction(self, request: etcdserverpb.CompactionRequest) -> bytes:
        self.store.compact(request.revision)
        return self._header_field()

    def _lease_grant(self, request: etcdserverpb.LeaseGrantRequest) -> bytes:
        return lease_apply.apply_grant(self._leases, self.store.leases, request, self._header_field)

    def _lease_revoke(self, request: etcdserverpb.LeaseRevokeRequest) -> bytes:
        if self.prepared is not None:
            deletion, self.prepared = self.prepared, None
            self.store.delete_prepared(deletion)
            self.store.leases.remove(request.ID)
            self._leases.revoke(request.ID)
            self.counts.add(Operations(deletes=deletion.count))
            return self._header_field()
        return lease_apply.apply_revoke(
            self.store,
            self._leases,
            self.store.leases,
            request,
            self._header_field,
            lambda keys: self.counts.add(Operations(deletes=keys)),
        )

    def _lease_checkpoint(self, request: etcdserverpb.LeaseCheckpointRequest) -> bytes:
        rows = self.store.leases if self._keeps_checkpoints() else None
        return lease_apply.apply_checkpoint(self._leases, rows, request, self._header_field)

    def _keeps_checkpoints(self) -> bool:
        """Return whether checkpoints are persisted: always from cluster version 3.6, and otherwise if configured."""
        return self._leases.keeps_checkpoints or self._is_since_3_6()

    def _is_since_3_6(self) -> bool:
        """Return whether the cluster version is at least 3.6."""
        version = self.membership.cluster_version
        return version is not None and parse_version(version) >= (3, 6)

    def _alarm(self, request: etcdserverpb.AlarmRequest) -> bytes:
        response = etcdserverpb.AlarmResponse(alarms=self.alarms.apply(request))
        return self._header_field() + bytes(response.SerializeToString())

    def _cluster_version_set(self, request: membershippb.ClusterVersionSetRequest) -> bytes:
        self.membership.set_cluster_version(request.ver)
        return self._header_field()

    def _member_attributes_set(self, request: membershippb.ClusterMemberAttrSetRequest) -> bytes:
        attributes = request.member_attributes
        self.membership.set_attributes(request.member_ID, attributes.name, list(attributes.client_urls))
        return self._header_field()

    def _downgrade_info_set(self, request: membershippb.DowngradeInfoSetRequest) -> bytes:
        self.downgrade.set(request.enabled, request.ver)
        return self._header_field()

    def _missing_checks_set(self, checks: int) -> bytes:
        self.missing_checks.set(checks)
        return self._header_field()

    def _authenticate(self, request: etcdserverpb.InternalAuthenticateRequest) -> bytes:
        response = self._management.authenticate(request, self._index)
        return self._header_field() + response

    def _role_grant_permission(self, request: etcdserverpb.AuthRoleGrantPermissionRequest) -> bytes:
        check_grant(request, allows_empty_range=bool(self.missing_checks.checks & PERMITTED_KEYS))
        self._management.grant_permission(request)
        return self._header_field()

    def _managing(self, change: Callable[[Any], None]) -> Effect:
        """Wrap a change to users or roles in an effect whose response is only a header."""

        def effect(request: Any) -> bytes:
            change(request)
            return self._header_field()

        return effect

    def _refusal(self, request: Request, caller: Caller) -> RpcError | None:
        """Return the error with which `_check` would refuse a request, or None."""
        try:
            self._check(request, caller)
        except RpcError as error:
            return copy_of(error)
        return None

    def _check(self, request: Request, caller: Caller) -> None:
        """Raise `RpcError` if an alarm or the caller's permissions forbid the request."""
        disabled_checks, alarms = self.missing_checks.checks, self.alarms
        is_before_3_6 = disabled_checks & PERMISSIONS_UNDER_ALARM
        types = alarms.in_force if is_before_3_6 else alarms.types
        if types:
            grows = cost_bytes(request, not disabled_checks & NESTED_SPACE) > 0
            refusal = alarms.refusal(requests.kind_of(request), grows, types)
            if refusal is not None:
                raise copy_of(refusal)
        if self.accounts.is_enabled and not (types and is_before_3_6):
            self._authorizer.check(request, caller)

    def apply(self, request: Request | None, caller: Caller = ANONYMOUS, index: int = 0) -> bytes | RpcError:
        """Apply the request of the entry at `index` on behalf of `caller`.

        Return the serialized response or the error.
        """
        if request is None:
            return self._header_field()
        effect = self.effects[requests.kind_of(request)]
        self._index = index
        quota, size_bytes = self.quota, self.store.state.record_bytes
        had_capacity = size_bytes < quota.always_fits_below_bytes or quota.has_capacity(size_bytes, request)
        try:
            if self.accounts.is_enabled or not self.alarms.is_quiet:
                self._check(request, caller)
            response = effect(request)
        except RpcError as error:
            return copy_of(error)
        if had_capacity:
            return response
        self.on_quota_exceeded()
        return errors.NO_SPACE()
