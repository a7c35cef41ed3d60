"""An applier on a real store in a temporary directory, driven as the replica drives it."""

from typing import Any

from dualmode.config.settings import AuthSettings
from dualmode.errors import RpcError
from dualmode.member.auth.assembly import make_management
from dualmode.member.lease.lessor import AppliedLeases, Lessor
from dualmode.member.state import requests
from dualmode.member.state.alarms import Alarms
from dualmode.member.state.applier import Applier
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.member.state.missing_checks import MissingChecks
from dualmode.member.state.replicated import ReplicatedState
from dualmode.storage.mvcc.store import Store


class ApplierHarness:
    """An applier with its store and the index of the last applied entry."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.lessor = Lessor(2)
        self.leases = AppliedLeases(self.lessor, lambda: 0.0)
        self.index = 0
        self.state = ReplicatedState(
            store,
            self.leases,
            Alarms(store),
            Membership(store),
            ResponseHeaders(1, 2),
            make_management(store, AuthSettings(), lambda: 0.0),
            MissingChecks(store),
        )
        self.applier = Applier(self.state)

    def apply(self, kind: int, request: Any, response: Any, caller: Caller = ANONYMOUS) -> Any:
        """Apply a request in its own batch and return the decoded response or the `RpcError`."""
        self.index += 1
        self.store.begin_batch()
        parsed = parse_transaction(request) if kind == requests.TXN else request
        outcome = self.applier.apply(parsed, caller, self.index)
        self.store.end_batch(self.index, 1)
        return outcome if isinstance(outcome, RpcError) else response.FromString(outcome)
