"""The model of etcd as a sequential state machine: keys, leases, alarms and accounts."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from tests.campaigns.sim.reference.accounts import READ, WRITE, Accounts, Identity
from tests.campaigns.sim.reference.keys import Changes, Keys, Transaction
from tests.campaigns.sim.reference.refusal import RefusalError, refuse_if
from tests.campaigns.sim.reference.validation import leaves

_MAX_TTL_SECONDS: Final = 9_000_000_000
_NOSPACE, _CORRUPT = 1, 2
KEY_WRITES: Final = (pb.PutRequest, pb.DeleteRangeRequest, pb.TxnRequest)
_DATA_CHANGES: Final = (*KEY_WRITES, pb.CompactionRequest, pb.LeaseGrantRequest, pb.LeaseRevokeRequest)


@dataclass(frozen=True, slots=True, eq=False)
class State:
    """The replicated state between two log entries. It is never modified."""

    revision: int = 1
    compacted: int = -1
    keys: Keys = field(default_factory=dict)
    #: The granted TTL of each lease, in seconds.
    leases: dict[int, int] = field(default_factory=dict)
    #: Pairs of a member ID and an alarm type.
    alarms: frozenset[tuple[int, int]] = frozenset()
    accounts: Accounts = field(default_factory=Accounts)

    def keys_of(self, lease_id: int) -> list[bytes]:
        """Return the keys that are attached to a lease, in ascending order."""
        return sorted(key for key, kv in self.keys.items() if kv.lease == lease_id) if lease_id else []

    def authorize(self, request: Any, user: str) -> None:
        """Require the permissions for all parts of a KV request, including those of branches that are not taken."""
        accounts = self.accounts
        if accounts.is_root(user):
            return
        for leaf in leaves(request):
            is_write = isinstance(leaf, pb.PutRequest | pb.DeleteRangeRequest)
            kinds = (READ,) if not is_write else (WRITE, READ) if leaf.prev_kv else (WRITE,)
            range_end = getattr(leaf, "range_end", b"")
            refuse_if(not all(accounts.may(user, one, leaf.key, range_end) for one in kinds), errors.PERMISSION_DENIED)
            if isinstance(leaf, pb.PutRequest):
                accounts.check_keys(user, WRITE, self.keys_of(leaf.lease))


def is_stopped_by_corruption(state: State, request: Any) -> bool:
    """Return whether a CORRUPT alarm in `state` refuses a request that would be logged."""
    return isinstance(request, _DATA_CHANGES) and any(kind == _CORRUPT for _, kind in state.alarms)


def adds_data(request: Any) -> bool:
    """Return whether a request is one that a full store refuses."""
    return any(isinstance(leaf, pb.PutRequest | pb.LeaseGrantRequest) for leaf in leaves(request))


class Model:
    """The current state, and the keys and changes of every revision."""

    def __init__(self, minimum_ttl_seconds: int) -> None:
        self._minimum_ttl_seconds = minimum_ttl_seconds
        self.state = State()
        #: Both are indexed by revision.
        self.history: list[Keys] = [{}, self.state.keys]
        self.changes: list[Changes] = [(), ()]

    def read(self, state: State, request: Any, identity: Identity) -> Any:
        """Return the response to a Range or a read-only Txn in `state`. Raises `RefusalError`."""
        state.authorize(request, state.accounts.identify(identity))
        return self._transaction(state).run(request)

    def _transaction(self, state: State) -> Transaction:
        return Transaction(self.history, state.revision, state.compacted, state.leases)

    def apply(self, request: Any, user: str, auth_revision: int) -> Any:
        """Apply a logged request, and return its response, or None if that has only a header. Raises `RefusalError`.

        `auth_revision` is the revision of the accounts when the request was proposed.
        """
        self._check_alarms(request)
        state = self.state
        match request:
            case pb.PutRequest() | pb.DeleteRangeRequest() | pb.TxnRequest():
                if any(True for _ in leaves(request)):
                    self._check_proposer(user, auth_revision)
                state.authorize(request, user)
                transaction = self._transaction(state)
                response = transaction.run(request)
                self._commit(transaction)
                return response
            case pb.CompactionRequest():
                refuse_if(request.revision <= state.compacted, errors.COMPACTED)
                refuse_if(request.revision > state.revision, errors.FUTURE_REVISION)
                self.state = replace(state, compacted=request.revision)
            case pb.LeaseGrantRequest():
                return self._grant(request)
            case pb.LeaseRevokeRequest():
                self._revoke(request.ID, user, auth_revision)
            case pb.AlarmRequest():
                return self._alarm(request)
            case pb.InternalAuthenticateRequest():
                self.state = replace(state, accounts=state.accounts.after_login(request.name, request.simple_token))
            case _:
                state.accounts.check_root(user)
                self.state = replace(state, accounts=state.accounts.after(request))
        return None

    def _check_alarms(self, request: Any) -> None:
        raised = {kind for _, kind in self.state.alarms}
        refuse_if(is_stopped_by_corruption(self.state, request), errors.CORRUPT)
        refuse_if(_NOSPACE in raised and adds_data(request), errors.NO_SPACE)

    def _check_proposer(self, user: str, auth_revision: int) -> None:
        accounts = self.state.accounts
        if accounts.is_enabled:
            refuse_if(not user, errors.USER_EMPTY)
            refuse_if(auth_revision < accounts.revision, errors.AUTH_OLD_REVISION)

    def _commit(self, transaction: Transaction) -> None:
        if transaction.changes:
            self.history.append(transaction.keys)
            self.changes.append(tuple(transaction.changes))
            self.state = replace(self.state, revision=self.state.revision + 1, keys=transaction.keys)

    def _grant(self, request: Any) -> Any:
        refuse_if(request.TTL > _MAX_TTL_SECONDS, errors.LEASE_TTL_TOO_LARGE)
        refuse_if(request.ID in self.state.leases, errors.LEASE_EXISTS)
        ttl_seconds = max(request.TTL, self._minimum_ttl_seconds)
        self.state = replace(self.state, leases=self.state.leases | {request.ID: ttl_seconds})
        return pb.LeaseGrantResponse(ID=request.ID, TTL=ttl_seconds)

    def _revoke(self, lease_id: int, user: str, auth_revision: int) -> None:
        state = self.state
        keys = state.keys_of(lease_id)
        if keys and not state.accounts.is_root(user):
            self._check_proposer(user, auth_revision)
            state.accounts.check_keys(user, WRITE, keys)
        if lease_id not in state.leases:
            raise RefusalError(errors.LEASE_NOT_FOUND)
        transaction = self._transaction(state)
        for key in keys:
            transaction.delete(key)
        self._commit(transaction)
        self.state = replace(self.state, leases={one: ttl for one, ttl in state.leases.items() if one != lease_id})

    def _alarm(self, request: Any) -> Any:
        alarms, named = self.state.alarms, {(request.memberID, request.alarm)}
        if request.action == request.GET:
            listed = {one for one in alarms if request.alarm in (0, one[1])}
        elif request.action == request.ACTIVATE:
            listed = named if request.alarm else set()
            self.state = replace(self.state, alarms=alarms | listed)
        else:
            listed = named & alarms
            self.state = replace(self.state, alarms=alarms - listed)
        return pb.AlarmResponse(alarms=[{"memberID": member, "alarm": kind} for member, kind in sorted(listed)])
