"""Read a member's state into an `Observation`, and diagnose it."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

import trio

from dualmode.config.settings import MemberSettings
from dualmode.diagnosis.checks import diagnose
from dualmode.diagnosis.findings import LEADERLESS, RELEASE, WAITING, Diagnosis, ListedMember
from dualmode.diagnosis.observation import Explanation, Observation, ObservedCertificate, ObservedClient
from dualmode.edge.tls.connected_clients import ConnectedClients
from dualmode.edge.tls.monitor import CertificateMonitor, Validity
from dualmode.errors import RpcError
from dualmode.member.diagnosis.options import compare_with_members
from dualmode.member.diagnosis.running_member import CallChecks, RunningMember
from dualmode.member.peering import Peering
from dualmode.member.server import MemberServer
from dualmode.rpc.calls import ClientCall
from dualmode.runtime.conditions import Conditions
from dualmode.runtime.problems import Problem
from dualmode.status.metrics import Bindings

#: The interval at which syncs, compactions and certificates are sampled. Syncs count for two of them.
SAMPLE_SECONDS: Final = 30.0


class Observer:
    """The source of one run's diagnoses. Unless `follow` is running, it knows only why the member waits."""

    def __init__(
        self,
        name: str,
        certificates: CertificateMonitor,
        explain: Callable[[], Explanation | None],
        verifies_clients: bool = False,
        now: Callable[[], float] = time.monotonic,
        clients: ConnectedClients | None = None,
    ) -> None:
        """`verifies_clients` is whether the client listeners verify certificates. Threads call `now` too."""
        self._verifies_clients = verifies_clients
        self.conditions = Conditions(now)
        self._name = name
        self._run_id = secrets.token_hex(8)
        self._certificates = certificates
        self._clients = clients or ConnectedClients()
        self._explain = explain
        self._running: RunningMember | None = None
        #: The validity of each certificate file. Parsing them for every check would be too slow.
        self._validities: dict[str, Validity] = {}
        #: Set when the member begins to serve clients.
        self.serving = trio.Event()

    async def follow(
        self, settings: MemberSettings, member: MemberServer, peering: Peering, metrics: Bindings, calls: CallChecks
    ) -> None:
        """Observe a member whose replica has started, until cancelled. `metrics` are those of its listeners."""
        refusals: Callable[[], Any] = metrics["dualmode_memory_budget_refused_total"]
        self._running = RunningMember(settings, member, peering, lambda: sum(refusals().values()), calls)
        try:
            await compare_with_members(settings, member, peering.transport)
        finally:
            self._running = None  # The store is about to be closed.

    def bindings(self) -> Bindings:
        """Return the metrics with which alerts see what the diagnosis sees."""
        return {
            "dualmode_elections_total": lambda: self._running.count_elections() if self._running else 0,
            "dualmode_disk_full": lambda: int(self._running is not None and self._running.is_disk_full),
        }

    async def run(self) -> None:
        """Sample the slowly changing values until cancelled."""
        while True:
            await trio.sleep(SAMPLE_SECONDS)
            self._read_certificates()
            if self._running is not None:
                self._running.sample()

    @property
    def has_serving_peer(self) -> bool:
        """Whether another member is known to serve clients."""
        explanation = self._explain()
        return explanation is not None and explanation.has_serving_peer

    @property
    def _with_users(self) -> RunningMember | None:
        """The running member, if it knows the users."""
        running = self._running
        return running if running and (self.serving.is_set() or running.has_joined) else None

    def may_see_details(self, call: ClientCall) -> bool:
        """Return whether a caller may learn names, addresses and errors, which is whether it may list the members.

        A member that has yet to load the users cannot tell, and accepts only a verified client certificate.
        """
        running = self._with_users
        if running is None:
            return call.peer.common_name is not None
        try:
            running.member.access.check_user(call)
        except RpcError:
            return False
        return True

    def _may_list_users(self, call: ClientCall) -> bool:
        running = self._with_users
        if running is None:
            return False
        try:
            running.member.access.check_root(call)
        except RpcError:
            return False
        return True

    def diagnosis(self) -> Diagnosis:
        """Return the diagnosis of what the member already knows."""
        return self._diagnose({}, "")

    async def diagnosis_for(self, call: ClientCall) -> Diagnosis:
        """Return the diagnosis with what the caller may see. One that may see the details gets the current ones."""
        if not self.may_see_details(call):
            return self.diagnosis().without_details()
        await self._clients.sample()
        return await self.probed_diagnosis(names_clients=self._may_list_users(call))

    async def probed_diagnosis(self, names_clients: bool = False) -> Diagnosis:
        """Return the diagnosis after querying the peers and trying a read, which finds a hung member sooner."""
        self._read_certificates()
        if self._running is None or not self.serving.is_set():
            return self.diagnosis()
        overview = await self._running.peering.overview.members()
        rows = {int(row["id"], 16): row for row in overview["members"]}
        return self._diagnose(rows, overview["fault"], names_clients)

    def _read_certificates(self) -> None:
        self._validities = self._certificates.validities()

    def _diagnose(
        self, rows: Mapping[int, Mapping[str, Any]], read_error: str, names_clients: bool = False
    ) -> Diagnosis:
        seen = Observation(
            self._name,
            self._explain(),
            is_serving=self.serving.is_set(),
            read_error=read_error,
            certificates=tuple(
                ObservedCertificate(
                    file,
                    one.not_after.timestamp() - time.time(),
                    one.lifetime_seconds,
                    one.optional_issuer,
                    one.skipped,
                )
                for file, one in self._validities.items()
            ),
            clients=tuple(
                ObservedClient(
                    one.label, one.expires_at - time.time(), one.lifetime_seconds, one.holder if names_clients else ""
                )
                for one in self._clients.certificates
            ),
            conditions=self.conditions.current(),
        )
        told, takes_certificates = seen.unattended or Explanation(), self._verifies_clients
        if with_users := self._with_users:
            takes_certificates = with_users.member.settings.auth.trusts_certificates
        own = Diagnosis(RELEASE, WAITING, name=self._name, run_id=self._run_id, takes_certificates=takes_certificates)
        if self._running is None:
            return replace(own, findings=diagnose(seen), cluster_size=told.size, reached=told.reached)
        member = self._running.member
        seen = self._running.added_to(seen, rows)
        findings = diagnose(seen)
        replica, log = member.replica, member.opened.raft_storage
        if not seen.is_serving:
            state = WAITING
        elif not replica.has_leader or any(found.problem == Problem.NO_LEADER for found in findings):
            state = LEADERLESS
        else:
            state = "leader" if replica.is_leader else "learner" if replica.is_learner else "follower"
        return replace(
            own,
            state=state,
            findings=findings,
            member_id=f"{member.opened.member_id:x}",
            cluster_id=f"{member.opened.cluster_id:x}",
            log_term=log.term(log.last_index()),
            log_index=log.last_index(),
            members=tuple(
                ListedMember(f"{one.id:x}", one.client_urls, not one.is_learner, one.name)
                for one in member.state.membership.members()
            ),
            cluster_size=max(told.size, 1 + len(seen.peers)),
            reached=told.reached or 1 + sum(not peer.error for peer in seen.peers),
        )
