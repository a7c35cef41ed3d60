"""The owner of the state that log entries change, and that a member keeps in memory beside its store."""

from __future__ import annotations

from dualmode.member.state.alarms import Alarms
from dualmode.member.state.auth.management import Management
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.doubts import Doubts
from dualmode.member.state.downgrade import Downgrade
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.state.leases import LeaseRegistry
from dualmode.member.state.missing_checks import MissingChecks
from dualmode.storage.mvcc.store import Store


class ReplicatedState:
    """The parts that are derived from the store. `reload` keeps their identity, so a service may hold on to one."""

    def __init__(
        self,
        store: Store,
        leases: LeaseRegistry,
        alarms: Alarms,
        membership: Membership,
        headers: ResponseHeaders,
        management: Management,
        missing_checks: MissingChecks,
    ) -> None:
        self.store = store
        self.leases = leases
        self.alarms = alarms
        self.membership = membership
        self.headers = headers
        self.management = management
        self.accounts = management.accounts
        self.missing_checks = missing_checks
        self.downgrade = Downgrade(store)
        self.doubts = Doubts(store)

    def reload(self) -> None:
        """Read every part again, after a snapshot from the leader has replaced the store's contents."""
        self.membership.load()
        self.alarms.load()
        self.downgrade.load()
        self.missing_checks.load()
        self.doubts.load()
        self.management.reload()
        self.leases.load(self.store.leases.all())
        self.headers.term = max(self.headers.term, self.store.applied_term)
