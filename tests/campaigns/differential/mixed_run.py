"""One run on a mixed cluster: send random operations to random members and check that all have the same state.

HashKV is compared every few operations. Less often, all leases, alarms, users and roles are compared byte for byte.
Requests that crash etcd members or make them diverge go only to dualmode members; see `may_go_to_etcd`.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

import grpc

from dualmode.api import etcdserverpb
from dualmode.member.state.kv.nested_ranges import may_fail
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.peer.identity_headers import is_before
from tests.campaigns.differential.accounts import PASSWORDS, ROOT
from tests.campaigns.differential.compare import Outcome
from tests.campaigns.differential.history import line_of, operation_of
from tests.campaigns.differential.member_state import buckets, key_state, without_password
from tests.campaigns.differential.odd_bytes import UnusualEncoder
from tests.campaigns.differential.operation import Operation
from tests.campaigns.differential.operations import KnownState, OperationGenerator, flattened, without_etcd_panics
from tests.campaigns.differential.reset import call_method
from tests.campaigns.differential.services import SELF_ID
from tests.campaigns.differential.transport import GrpcTransport, Tokens
from tests.harness.cluster import Cluster
from tests.harness.grpc_client import has_auth_status

OPERATIONS_BETWEEN_COMPARISONS: Final = 25
COMPARISONS_BETWEEN_SNAPSHOTS: Final = 20
SETTLE_SECONDS: Final = 15.0
#: The largest number of operations that are sent concurrently.
MAX_CONCURRENT: Final = 4
NOSPACE, CORRUPT = 1, 2

Sent = tuple[str, Operation]


@dataclass
class Report:
    """The result of a run. `since` is the length that `history` had when all members were last found equal."""

    seed: int
    difference: str = ""
    comparisons: int = 0
    history: list[Sent] = field(default_factory=list)
    since: int = 0
    counts: Counter[str] = field(default_factory=Counter)


class MixedGenerator:
    """A generator of the operations of `OperationGenerator`, plus alarms that stay raised for a while."""

    def __init__(self, random: Random, state: KnownState, members: list[int]) -> None:
        self._rng = random
        self._generator = OperationGenerator(random, state)
        self._members = members
        self._state = state
        self.alarm = 0

    def operations(self) -> list[Operation]:
        roll = self._rng.random()
        root = ROOT if self._state.accounts.enabled else ""
        if self.alarm and roll < 0.02:
            return [self._alarm(2, member, root) for member in self._members]
        if not self.alarm and roll < 0.003:
            self.alarm = self._rng.choice((NOSPACE, NOSPACE, NOSPACE, CORRUPT))
            return [self._alarm(1, self._rng.choice(self._members), root)]
        return self._generator.operations()

    def _alarm(self, action: int, member: int, user: str) -> Operation:
        request = etcdserverpb.AlarmRequest(action=action, memberID=member, alarm=self.alarm)
        return Operation("Alarm", request, user=user)


class MixedRun:
    """One run on an empty cluster."""

    def __init__(self, cluster: Cluster, seed: int, odd_percent: float = 0.0) -> None:
        """`odd_percent` is the probability of each unusual encoding of `odd_bytes.py`."""
        self._cluster = cluster
        self._rng = Random(seed)
        odd = UnusualEncoder(Random(seed), odd_percent).encode if odd_percent else None
        self.tokens = Tokens()
        self._transports = {name: GrpcTransport(member.target, encode=odd) for name, member in cluster.members.items()}
        for transport in self._transports.values():
            transport.tokens = self.tokens  # a token is valid on every member
        self._ids = [member.id for member in cluster.members.values()]
        self._has_one_etcd = sum(member.program != "dualmode" for member in cluster.members.values()) == 1
        self.state = KnownState(attach_assigned_leases=True, with_member_changes=False, is_one_cluster=True)
        self._generator = MixedGenerator(self._rng, self.state, self._ids)
        self.report = Report(seed)
        self._since_comparison = 0
        self._is_3_4 = not all(has_auth_status(it.client) for it in self._transports.values())
        versions = [call_method(it.client, "Status").version for it in self._transports.values()]
        self._is_before_3_5_16 = any(is_before(version, 3, 5, 16) for version in versions)

    def close(self) -> None:
        for transport in self._transports.values():
            transport.close()

    def run_random(self, is_over: Callable[[Report], bool]) -> Report:
        """Send random operations until `is_over` returns True or the members differ."""
        while not is_over(self.report) and not self.report.difference:
            operations = [one for one in self._generator.operations() if self._may_be_sent(one)]
            if len(operations) == 1 and self._rng.random() < 0.2:
                for _ in range(self._rng.randrange(MAX_CONCURRENT)):
                    more = self._generator.operations()
                    operations += [one for one in more if len(more) == 1 and self._may_be_sent(one)]
                self.send([(self._member_for(one), one) for one in operations])
            else:
                for one in operations:
                    self.send([(self._member_for(one), one)])
        return self.finish()

    def replay(self, sent: Iterator[Sent]) -> Report:
        """Send recorded operations one at a time, comparing the members after each."""
        for one in sent:
            self.send([one])
            self.compare_members()
            if self.report.difference:
                break
        return self.finish()

    def finish(self) -> Report:
        if not self.report.difference:
            self.compare_members(with_buckets=True)
        self.close()
        return self.report

    def _may_be_sent(self, operation: Operation) -> bool:
        return may_be_sent(operation) and not (self._is_before_3_5_16 and may_put_again(operation))

    def _member_for(self, operation: Operation) -> str:
        names = [
            name
            for name, member in self._cluster.members.items()
            if member.program == "dualmode" or may_go_to_etcd(operation, self._has_one_etcd)
        ]
        return self._rng.choice(names)

    def send(self, sent: list[Sent]) -> None:
        self.report.history += sent
        pending = []
        for name, operation in sent:
            if operation.method == "Observe" and not self.state.has_leader:
                continue  # it would block until there is a leader
            pending.append((operation, self._transports[name].begin(self._with_ids(operation))))
        for operation, outcome_of in pending:
            self._learn(operation, outcome_of())
        self._since_comparison += len(sent)
        if self._since_comparison >= OPERATIONS_BETWEEN_COMPARISONS:
            self.compare_members(with_buckets=self.report.comparisons % COMPARISONS_BETWEEN_SNAPSHOTS == 0)

    def _with_ids(self, operation: Operation) -> Operation:
        if operation.method != "MoveLeader" or operation.request.targetID != SELF_ID:
            return operation
        return replace(operation, request=etcdserverpb.MoveLeaderRequest(targetID=self._rng.choice(self._ids)))

    def _learn(self, operation: Operation, outcome: Outcome) -> None:
        state, request, response = self.state, operation.request, outcome.response
        self.report.counts[operation.method + (f": {outcome.text}" if response is None else "")] += 1
        if operation.method == "Campaign":
            state.has_leader = response is not None
        if response is None:
            return
        state.accounts.learn(operation)
        if operation.method in ("Put", "DeleteRange", "Txn", "Range", "LeaseRevoke", "Campaign"):
            state.revision = max(state.revision, response.header.revision)
        match operation.method:
            case "Compact":
                state.compacted = max(state.compacted, request.revision)
            case "LeaseGrant" if request.ID == 0:
                state.assigned_leases.append(response.ID)
            case "LeaseGrant":
                state.leases.add(request.ID)
            case "LeaseRevoke":
                state.leases.discard(request.ID)
                if request.ID in state.assigned_leases:
                    state.assigned_leases.remove(request.ID)
            case "Alarm" if request.action == 2:
                self._generator.alarm = 0

    # --- Comparing the members ----------------------------------------------------------------------------------

    def compare_members(self, with_buckets: bool = False) -> None:
        """Wait until all members have the same state, and report a difference that outlasts `SETTLE_SECONDS`.

        Keys are always compared; `with_buckets` adds leases, alarms, users and roles.
        """
        self._since_comparison = 0
        deadline = time.monotonic() + SETTLE_SECONDS
        while True:
            for name, member in self._cluster.members.items():
                if not member.running.is_alive:
                    self.report.difference = f"{name} has exited\n{member.running.describe()}"
                    return
            difference = self._difference(with_buckets)
            if not difference:
                self.report.comparisons += 1
                self.report.since = len(self.report.history)
                return
            if time.monotonic() > deadline:
                self.report.difference = difference
                return
            time.sleep(0.05)

    def _difference(self, with_buckets: bool) -> str:
        """Describe how the members differ, or return an empty string if they do not."""
        try:
            token = self._root_token()
            keys = {name: key_state(it.client, token) for name, it in self._transports.items()}
            if len(set(keys.values())) > 1:
                return f"keys: {keys}"
            if not with_buckets:
                return ""
            found = {name: buckets(it.client, token) for name, it in self._transports.items()}
            if self._is_3_4:
                for one in found.values():
                    one[b"authUsers"] = [(name, without_password(user)) for name, user in one[b"authUsers"]]
        except grpc.RpcError as error:
            return f"a member does not respond: {error.code()} {error.details()}"
        first, *others = found
        for other in others:
            for bucket, rows in found[first].items():
                if rows != found[other][bucket]:
                    return f"{bucket.decode()}: {first} {rows}\n{other} {found[other][bucket]}"
        return ""

    def _root_token(self) -> str:
        name_of_dualmode = next(name for name, member in self._cluster.members.items() if member.program == "dualmode")
        client = self._transports[name_of_dualmode].client  # dualmode serves AuthStatus without a token
        if not call_method(client, "AuthStatus").enabled:
            return ""
        for password in (self.state.accounts.passwords.get(ROOT, ""), *PASSWORDS):
            try:
                return str(call_method(client, "Authenticate", name=ROOT, password=password).token)
            except grpc.RpcError as error:
                last = error
        raise last


def may_be_sent(operation: Operation) -> bool:
    """Return False for watches, which change nothing, and for compaction at 0, after which etcd's HashKV is stale."""
    if operation.method == "Compact":
        return bool(operation.request.revision)
    return not operation.method.startswith("Watch")


def may_put_again(operation: Operation) -> bool:
    """Return whether a transaction may put a key that it has deleted. etcd 3.5.16 changed HashKV for that case."""
    if operation.method != "Txn":
        return False
    kinds = [one.WhichOneof("request") for one in flattened(operation.request)]
    ends = [one.request_delete_range.range_end for one in flattened(operation.request)]
    return "request_put" in kinds and b"\0" in ends


def may_go_to_etcd(operation: Operation, has_one_etcd: bool) -> bool:
    """Return whether an etcd member can accept this request from a client without a crash or a divergence.

    `has_one_etcd` means that the cluster has only one etcd member. Before 3.7, only the member that received a
    transaction checks whether its ranges can be read.
    """
    request = operation.request
    if operation.method == "RoleGrantPermission":
        return bool(request.HasField("perm"))  # etcd 3.4 crashes without one
    if operation.method != "Txn":
        return True
    if not has_one_etcd and may_fail(parse_transaction(request), operation.user not in ("", ROOT)):
        return False
    kept = type(request)()
    kept.CopyFrom(request)
    return bool(without_etcd_panics(kept) == request)


def format_history(report: Report) -> Iterator[str]:
    yield f"# seed {report.seed}"
    for name, operation in report.history:
        yield f"{name} {line_of(operation)}"


def parse_history(lines: Iterator[str]) -> Iterator[Sent]:
    for line in lines:
        if line.strip() and not line.startswith("#"):
            name, _, rest = line.partition(" ")
            yield name, operation_of(rest)
