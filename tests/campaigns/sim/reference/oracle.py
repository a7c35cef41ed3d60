"""The check of every response against the reference model.

The committed log gives the order of the writes, so no search for a linearization is needed. The model executes each
entry, and then:

    - Every member must have the model's revision after each entry.
    - A write must correspond to one entry, committed during the call, with the same result (`writes.py`).
    - A read must equal the model's in some state during the call (`reads.py`).
    - An error must be the model's too, or have a fault that explains it. Any other fails the run.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio
from google.protobuf.message import DecodeError

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from tests.campaigns.sim.reference import reads
from tests.campaigns.sim.reference.accounts import Identity
from tests.campaigns.sim.reference.calls import Call, without_header
from tests.campaigns.sim.reference.keys import Changes, is_in_range
from tests.campaigns.sim.reference.members import MemberHistory
from tests.campaigns.sim.reference.model import KEY_WRITES, Model, State, adds_data, is_stopped_by_corruption
from tests.campaigns.sim.reference.refusal import RefusalError
from tests.campaigns.sim.reference.validation import defects, leaves
from tests.campaigns.sim.reference.writes import Entry, Writes
from tests.campaigns.sim.trace import Trace, Violation

#: A lease with a longer TTL outlasts a run, so only a client may revoke it.
_SHORT_TTL_SECONDS: Final = 600
#: No request times out sooner. A write that fails earlier with a timeout's error must never be applied afterwards.
_REQUEST_TIMEOUT_SECONDS: Final = 5.0
_TIMEOUTS: Final = (errors.TIMEOUT, errors.TIMEOUT_LEADER_FAIL, errors.TIMEOUT_CONNECTION_LOST)
_UNKNOWN_OUTCOMES: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)
#: Errors that faults can cause, and which guarantee that the request has no effect.
_TRANSIENT_REFUSALS: Final = (errors.LEADER_CHANGED, errors.NOT_SUPPORTED_FOR_LEARNER)
#: No member's clock runs faster than this.
_FASTEST_CLOCK_RATE: Final = 1.1
_AUTH_ERRORS: Final = (errors.PERMISSION_DENIED, errors.USER_EMPTY, errors.USER_NOT_FOUND, errors.INVALID_AUTH_TOKEN)
#: The fields of an InternalRaftRequest that the model executes, besides those that start with "auth".
_MODELLED_FIELDS: Final = ("put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke", "alarm")
_KEY_METHODS: Final = ("Range", "RangeStream", "Put", "DeleteRange", "Txn")
_LOGGED_METHODS: Final = ("Put", "DeleteRange", "Compact", "LeaseGrant", "LeaseRevoke", "Alarm")


class Oracle:
    """The checker of one cluster's history. Methods raise Violation.

    Writes to keys under `unrecorded_prefixes` need no call, nor do grants and revocations with `unrecorded_leases`.
    """

    def __init__(
        self,
        trace: Trace,
        *,
        minimum_ttl_seconds: int = 2,
        unrecorded_prefixes: tuple[bytes, ...] = (),
        unrecorded_leases: bool = False,
        now: Callable[[], float] = trio.current_time,
    ) -> None:
        self._now = now
        self._trace = trace
        self._unrecorded_prefixes = unrecorded_prefixes
        self._unrecorded_leases = unrecorded_leases
        self.model = Model(minimum_ttl_seconds)
        #: Only the fast mode records membership changes.
        self.members = MemberHistory()
        #: The index of each login's entry, by its token.
        self.logins: dict[str, int] = {}
        self._writes = Writes()
        #: Each state, and the index of the entry that led to it.
        self._states = [self.model.state]
        self._indexes = [0]
        self._committed_index = self._applied_index = self._calls = 0
        self._short_leases: set[int] = set()
        self._hashes: dict[tuple[int, int], int] = {}
        #: The time at which each lease was revoked or expired, unless its ID has been granted again.
        self.lease_ends: dict[int, float] = {}
        #: The request that created each revision.
        self.writers: dict[int, Any] = {}
        #: No fault excuses the failure of a call that begins at this time or later.
        self.healthy_since = math.inf
        self.has_had_full_disk = False
        self._minimum_ttl_seconds = minimum_ttl_seconds
        #: When a lease with each ID was first granted.
        self._granted_at: dict[int, float] = {}
        #: The tokens of the healthy phase, each with the last entry before its login.
        self._healthy_tokens: dict[str, int] = {}

    # --- The log ------------------------------------------------------------------------------------------------

    def record_entry(self, index: int, data: bytes) -> None:
        """Execute a committed entry before any member applies it. Repetitions are ignored.

        `data` is empty for a membership change.
        """
        if index <= self._committed_index:
            return
        self._committed_index = index
        header, request = decode_entry(data)
        if request is None:
            return
        before = self.state
        result = reads.result_of(lambda: self.model.apply(request, header.username, header.auth_revision))
        if self.state is not before:
            self._states.append(self.state)
            self._indexes.append(index)
            self._note_effect(request, before)
        if isinstance(request, pb.InternalAuthenticateRequest):
            self.logins[request.simple_token] = index
        else:
            result = result if isinstance(result, RefusalError) else without_header(result)
            needs_call = self._needs_call(request)
            self._writes.add_entry(Entry(index, request, header.username, result, self.revision, needs_call))

    def _note_effect(self, request: Any, before: State) -> None:
        if self.revision > before.revision:
            self.writers[self.revision] = request
        if isinstance(request, pb.LeaseGrantRequest):
            self._granted_at.setdefault(request.ID, self._now())
            self.lease_ends.pop(request.ID, None)
            if request.TTL <= _SHORT_TTL_SECONDS:
                self._short_leases.add(request.ID)
        elif isinstance(request, pb.LeaseRevokeRequest):
            self.lease_ends[request.ID] = self._now()

    def _needs_call(self, request: Any) -> bool:
        if isinstance(request, KEY_WRITES):
            return not all(leaf.key.startswith(self._unrecorded_prefixes) for leaf in leaves(request))
        if isinstance(request, pb.LeaseRevokeRequest) and request.ID in self._short_leases:
            return False
        return not (self._unrecorded_leases and isinstance(request, pb.LeaseGrantRequest | pb.LeaseRevokeRequest))

    def record_applied(self, member: str, index: int, revision: int, compacted: int) -> None:
        """Check a member that has applied the log up to `index`. Later linearizable reads must not be older."""
        self._applied_index = max(self._applied_index, index)
        state = self.state_at(index)
        if index > self._committed_index or (revision, compacted) != (state.revision, state.compacted):
            raise Violation(
                f"{member} has revision {revision}, compacted at {compacted}, after entry {index}; "
                f"the model has {state.revision} and {state.compacted}"
            )

    # --- The model's state --------------------------------------------------------------------------------------

    @property
    def state(self) -> State:
        """The state after the last committed entry."""
        return self.model.state

    @property
    def revision(self) -> int:
        """The revision after the last committed entry."""
        return self.model.state.revision

    @property
    def applied_index(self) -> int:
        """The last entry that any member has applied."""
        return self._applied_index

    @property
    def applied_revision(self) -> int:
        """The latest revision that any member has applied."""
        return self.state_at(self._applied_index).revision

    def state_at(self, index: int) -> State:
        """Return the state after the entry at `index`."""
        return self._states[bisect_right(self._indexes, index) - 1]

    def states_since(self, index: int) -> list[State]:
        """Return the states from the entry at `index` up to the present, newest first."""
        return self._states[bisect_right(self._indexes, index) - 1 :][::-1]

    def changes_of(self, revision: int, low: bytes, high: bytes | None) -> Changes:
        """Return a revision's changes in a key range, or of the single key `low` if `high` is None."""
        return tuple(change for change in self.model.changes[revision] if is_in_range(change[0], low, high or b""))

    # --- Calls --------------------------------------------------------------------------------------------------

    def begin(self, method: str, request: Any, identity: Identity, local_index: int = 0) -> Call:
        """Record that a client sends a request. `local_index` is the serving member's applied index, if known."""
        self._calls += 1
        positions = self._committed_index, self._applied_index, local_index
        call = Call(self._calls, method, request, identity, self._now(), *positions)
        self._trace.counts["operations"] += 1
        if _is_logged(call):
            self._writes.add_call(call)
        return call

    async def check(self, send: Callable[[], Awaitable[Any]], call: Call) -> Any:
        """Check the outcome of `send`, which raises `ConnectionError` if that is unknown.

        Return the response or the `RpcError`, or None for an unknown outcome.
        """
        try:
            response = await send()
        except (RpcError, ConnectionError) as error:
            result = error if isinstance(error, RpcError) else None
            self.failed(call, result)
            return result
        self.done(call, response)
        return response

    def done(self, call: Call, response: Any) -> None:
        """Check a response."""
        call.result, call.revision = without_header(response), response.header.revision
        self._trace.note("done", f"{call.number} {call.method} at {call.revision}")
        if call.method == "Authenticate" and self._is_healthy(call):
            self._healthy_tokens[response.token] = call.local_index or call.committed_index
        if found := defects(call.request):
            raise Violation(f"{call} should have failed: {RefusalError(*found)}")
        if not any(refusal is None for refusal in self._admissions(call)):
            raise Violation(f"{call} should have failed: {self._admissions(call)[0]}")
        if call.method in _KEY_METHODS and any(True for _ in leaves(call.request)):
            accounts = [state.accounts for state in self.states_since(call.local_index)]
            if all(one.is_enabled and 0 < call.identity.jwt_revision < one.revision for one in accounts):
                raise Violation(f"{call} should have failed: its JWT is outdated")
        self._check_result(call)

    def failed(self, call: Call, error: RpcError | None) -> None:
        """Check an error. None stands for a lost connection or the client's own timeout."""
        if error is None or (error.code in _UNKNOWN_OUTCOMES and error != errors.LEADER_CHANGED):
            self._trace.note("unknown", f"{call.number} {call.method} {error or ''}")
            if self._is_healthy(call):
                raise Violation(f"no fault explains that {call} fails: {error or 'there is no response'}")
            if error in _TIMEOUTS and self._now() < call.began_at + _REQUEST_TIMEOUT_SECONDS:
                call.last_index = self._committed_index
            return
        self._trace.note("error", f"{call.number} {call.method} {error.message}")
        call.result = error
        if not self._is_refused_on_arrival(call, error):
            self._check_result(call)
        elif _is_logged(call):
            call.last_index = self._committed_index
            self._writes.end_call(call)

    def _is_healthy(self, call: Call) -> bool:
        return call.began_at >= self.healthy_since

    def _admissions(self, call: Call) -> list[RefusalError | None]:
        states = self.states_since(call.local_index)
        if call.method != "LeaseKeepAlive":  # No other admission depends on more than the accounts.
            states = list({state.accounts: state for state in states}.values())
        return [reads.result_of(lambda state=state: reads.admit(call, state)) for state in states]

    def _is_refused_on_arrival(self, call: Call, error: RpcError) -> bool:
        if error in defects(call.request):
            return True
        # No run has enough requests to fill a queue.
        if error == errors.TOO_MANY_REQUESTS or (error in _TRANSIENT_REFUSALS and self._is_healthy(call)):
            raise Violation(f"no fault explains the refusal of {call}")
        if error in _TRANSIENT_REFUSALS:
            return True
        may_be_full = self.has_had_full_disk and not self._is_healthy(call)
        if error == errors.PERMISSION_DENIED and self._is_checked_first(call, may_be_full) and self._is_forbidden(call):
            return True
        if error == errors.NO_SPACE:
            has_cause = may_be_full or any(state.alarms for state in self.states_since(call.local_index))
            return has_cause and adds_data(call.request)
        if error == errors.CORRUPT and _is_logged(call):
            return any(is_stopped_by_corruption(one, call.request) for one in self.states_since(call.applied_index))
        if call.method == "RoleGrantPermission" and "revoke-permission" in error.message:
            return any(state.accounts.keeps_access(call.request) for state in self.states_since(call.applied_index))
        if error == errors.AUTH_OLD_REVISION and call.identity.jwt_revision:
            return not all(state.accounts.is_current(call.identity) for state in self.states_since(call.local_index))
        if error == errors.INVALID_AUTH_TOKEN:  # A member forgets simple tokens when it restarts.
            if (index := self._healthy_tokens.get(call.identity.token)) is not None:
                return any(state.accounts is not self.state.accounts for state in self.states_since(index))
            return call.identity.token is not None and not call.identity.jwt_revision
        return any(refusal is not None and refusal.allows(error) for refusal in self._admissions(call))

    def _is_checked_first(self, call: Call, may_be_full: bool) -> bool:
        """Return whether a member may check a write's permissions like a read's, before proposing it.

        A full member does so for a deletion. One that has a CORRUPT alarm does so if it then learns of the alarm's end.
        """
        if may_be_full and any(isinstance(leaf, pb.DeleteRangeRequest) for leaf in leaves(call.request)):
            return True
        seen, during = (
            [is_stopped_by_corruption(state, call.request) for state in self.states_since(index)]
            for index in (call.local_index, call.applied_index)
        )
        return call.method in _KEY_METHODS and _is_logged(call) and any(seen) and not all(during)

    def _is_forbidden(self, call: Call) -> bool:
        """Return whether the model denies the request at some moment of the call."""
        return any(
            reads.result_of(lambda state=state: state.authorize(call.request, call.identity.user))
            for state in self.states_since(call.applied_index)
        )

    def _check_result(self, call: Call) -> None:
        if _is_logged(call):
            call.last_index, call.needs_entry = self._committed_index, True
            self._writes.end_call(call)
        elif isinstance(call.request, pb.RangeRequest | pb.TxnRequest):
            reads.check_read(call, self.model, self.states_since)
        elif call.method in reads.ACCOUNT_QUERIES:
            reads.check_account_query(call, self.states_since)
        elif call.method in reads.LEASE_QUERIES:
            reads.check_lease_query(call, self.states_since, self._remaining_seconds)
        else:
            self._check_maintenance(call)

    def _remaining_seconds(self, lease_id: int, ttl_seconds: int) -> range:
        """Return the remaining TTLs that a lease can have. A new leader extends it by less than the minimum TTL."""
        age_seconds = (self._now() - self._granted_at[lease_id]) * _FASTEST_CLOCK_RATE
        return range(ttl_seconds - math.floor(age_seconds) - 1, ttl_seconds + self._minimum_ttl_seconds)

    def _check_maintenance(self, call: Call) -> None:
        """Check what is known about the calls whose results the model does not compute."""
        result = call.result
        if isinstance(result, RpcError) and (result.code is Code.INTERNAL or result in _AUTH_ERRORS):
            raise Violation(f"{call}: the model has no such error")
        if isinstance(result, pb.HashKVResponse):
            known = self._hashes.setdefault((result.hash_revision, result.compact_revision), result.hash)
            if known != result.hash:
                raise Violation(f"{call}: the same history had the hash {known} before")


def response_of(result: Any) -> Any:
    """Return the response that `Oracle.check` has returned, or raise the error that it has caught."""
    if result is None or isinstance(result, RpcError):
        raise result or ConnectionError()
    return result


def is_linearizable_read(call: Call) -> bool:
    """Return whether a call must see all earlier writes, although it has no log entry."""
    if isinstance(call.request, pb.RangeRequest | pb.TxnRequest):
        return not _is_logged(call) and not reads.is_serializable(call.request)
    return call.method in reads.ACCOUNT_QUERIES


def _is_logged(call: Call) -> bool:
    if call.method == "Txn":
        return any(isinstance(leaf, pb.PutRequest | pb.DeleteRangeRequest) for leaf in leaves(call.request))
    is_account_change = call.method.startswith(("Auth", "User", "Role")) and call.method not in reads.ACCOUNT_QUERIES
    return is_account_change or call.method in _LOGGED_METHODS


def decode_entry(data: bytes) -> tuple[Any, Any]:
    """Return the header and the request of an entry. The request is None if the model ignores the entry."""
    try:
        message = pb.InternalRaftRequest.FromString(data)
    except DecodeError:  # a v2 request, with which members announce themselves
        return None, None
    for descriptor, value in message.ListFields():
        if descriptor.name in _MODELLED_FIELDS or descriptor.name.startswith("auth"):
            return message.header, value
    return None, None
