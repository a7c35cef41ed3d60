"""One differential run: send generated or replayed operations to both servers, and stop at the first difference."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, Final

from dualmode.api import etcdserverpb
from tests.campaigns.differential.accounts import ROOT
from tests.campaigns.differential.compare import Comparison, Outcome, abbreviate, differences
from tests.campaigns.differential.history import line_of
from tests.campaigns.differential.known import explanation
from tests.campaigns.differential.operation import Operation
from tests.campaigns.differential.operations import KnownState, OperationGenerator
from tests.campaigns.differential.reset import (
    can_change_members,
    member_ids,
    reset_servers,
    wait_until_ready_for_a_change,
)
from tests.campaigns.differential.services import LEADER_REVISION, LEARNER_ID, SELF_ID
from tests.campaigns.differential.transport import Transport, Watches
from tests.harness.grpc_client import has_auth_status
from tests.harness.waiting import NotInTimeError, eventually

#: Watches are compared after this many operations, and at the end.
CHECKPOINT_OPERATIONS: Final = 1000
WATCH_SETTLE_SECONDS: Final = 10.0
#: etcd sends history to a watch every 100 ms, so a watch that is silent for this long has caught up.
QUIET_SECONDS: Final = 0.25


@dataclass(frozen=True, slots=True)
class Difference:
    """The operation at which two servers differed, its zero-based index, and the differing fields."""

    index: int
    operation: Operation
    mismatches: list[str]

    def __str__(self) -> str:
        return f"operation {self.index}: {line_of(self.operation)[:500]}\n" + "\n".join(
            f"  {mismatch}" for mismatch in self.mismatches[:20]
        )


@dataclass
class Report:
    """The result of a run, with the `history` that replays it."""

    seed: int | None
    difference: Difference | None = None
    history: list[Operation] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)  # counts by method and error message
    known: Counter[str] = field(default_factory=Counter)
    events: int = 0

    def history_lines(self) -> Iterator[str]:
        yield f"# seed {self.seed}"
        yield from map(line_of, self.history)


#: The methods that can take a permission away. A grant can replace a wider one.
_WITHDRAWALS: Final = ("UserDelete", "UserRevokeRole", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission")


class Run:
    """One run on two empty servers that are compacted at the same revision, as `reset_servers` leaves them."""

    def __init__(self, a: Transport, b: Transport, seed: int | None, revision: int) -> None:
        self._transports = (a, b)
        self._streams: dict[int, tuple[Watches, Watches]] = {}
        self._lease_ids: dict[int, int] = {}
        #: Each server's values for the placeholders.
        self._own_ids: tuple[dict[int, int], dict[int, int]] = ({}, {})
        for own, member in zip(self._own_ids, member_ids(a.client, b.client), strict=True):
            own[SELF_ID] = member
        self.state = KnownState(
            revision,
            compacted=revision,
            attach_assigned_leases=seed is not None and seed % 2 == 0,
            with_hash_kv=a.with_hash_kv and b.with_hash_kv,
            has_stream_per_watch=a.has_stream_per_watch,
            is_basic=not all(has_auth_status(transport.client) for transport in (a, b)),
            with_member_changes=all(can_change_members(transport.client) for transport in (a, b)),
        )
        self.report = Report(seed)

    def run_random(self, count: int) -> Report:
        """Run `count` operations generated from the seed."""
        generator = OperationGenerator(Random(self.report.seed), self.state)
        while len(self.report.history) < count and self.report.difference is None:
            for operation in generator.operations():
                if self.report.difference is None:
                    self.step(operation)
        return self.finish()

    def replay(self, operations: Iterator[Operation]) -> Report:
        for operation in operations:
            self.step(operation)
            if self.report.difference is not None:
                break
        return self.finish()

    def finish(self) -> Report:
        if self.report.difference is None:
            self.compare_watches()
        for pair in self._streams.values():
            for stream in pair:
                stream.close()
        return self.report

    def step(self, operation: Operation) -> None:
        if operation.method == "Observe" and not self.state.has_leader:
            return  # it would block until there is a leader
        if operation.method == "AuthEnable" or (self.state.accounts.enabled and operation.method in _WITHDRAWALS):
            self._cancel_revocable_watches()
        index = len(self.report.history)
        self.report.history.append(operation)
        if operation.method.startswith("Watch"):
            a, b = self._watch(operation)
        else:
            if operation.method == "Compact":
                # A server reads an event's previous value when it sends the event, and a compaction could delete it.
                self._wait_for_events()
            a, b = self._send_to_both(operation)
            if operation.method in ("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"):
                for transport in self._transports:
                    wait_until_ready_for_a_change(transport.client)
            if operation.method == "HashKV" and _hash(a) != _hash(b):
                # etcd 3.5.1 hashes records that a running compaction has not deleted yet, so wait for it to finish.
                _settle(lambda: _hash_pair_agrees(self._send_to_both(operation)))
                a, b = self._send_to_both(operation)
        self.report.counts[operation.method + (f": {a.text}" if a.response is None else "")] += 1
        self._record_learner(operation, a, b)
        mismatches = differences(operation, a, b, {**self._lease_ids, **self._granted(operation, a, b)})
        if mismatches and (known := explanation(operation, a, b)):
            self.report.known[known.name] += 1
        elif mismatches:
            self.report.difference = Difference(index, operation, mismatches)
            return
        self._learn(operation, a, b)
        if index % CHECKPOINT_OPERATIONS == CHECKPOINT_OPERATIONS - 1:
            self.compare_watches()

    def _cancel_revocable_watches(self) -> None:
        """Cancel the watches that could lose their permission, because only dualmode would then end them."""
        of_root = {one.stream for one in self.report.history if one.method == "WatchCreate" and one.user == ROOT}
        for stream, watch_id in list(self.state.watches):
            if stream not in of_root and self.report.difference is None:
                self.step(Operation("WatchCancel", etcdserverpb.WatchCancelRequest(watch_id=watch_id), stream))

    def _send_to_both(self, operation: Operation) -> tuple[Outcome, Outcome]:
        """Send an operation to both servers concurrently."""
        pending = tuple(
            transport.begin(self._for_side(side, operation)) for side, transport in enumerate(self._transports)
        )
        a, b = (outcome() for outcome in pending)
        return a, b

    def _record_learner(self, operation: Operation, a: Outcome, b: Outcome) -> None:
        """Record the IDs of an added learner before the comparison clears them."""
        if operation.method == "MemberAdd":
            for own, outcome in zip(self._own_ids, (a, b), strict=True):
                if outcome.response is not None:
                    own[LEARNER_ID] = outcome.response.member.ID

    # --- Server-assigned lease IDs -----------------------------------------------------------------------------

    @staticmethod
    def _granted(operation: Operation, a: Outcome, b: Outcome) -> dict[int, int]:
        if operation.method != "LeaseGrant" or operation.request.ID or a.response is None or b.response is None:
            return {}
        return {a.response.ID: b.response.ID}

    def _for_side(self, side: int, operation: Operation) -> Operation:
        """Return the operation with one server's IDs in place of the placeholders and, for B, of A's lease IDs."""
        id_map = self._own_ids[side] | (self._lease_ids if side else {})
        request = type(operation.request)()
        request.CopyFrom(operation.request)
        _translate(request, id_map)
        return replace(operation, request=request)

    # --- Tracking the servers' state ---------------------------------------------------------------------------

    def _learn(self, operation: Operation, a: Outcome, b: Outcome) -> None:
        state, request = self.state, operation.request
        if operation.method == "Campaign":
            state.has_leader = a.response is not None
        if a.response is None or b.response is None:
            return
        state.accounts.learn(operation)
        match operation.method:
            case "Campaign":
                for own, outcome in zip(self._own_ids, (a, b), strict=True):
                    own[LEADER_REVISION] = outcome.response.leader.rev
                state.revision = a.response.header.revision
            case "Put" | "DeleteRange" | "Txn" | "Range" | "Lock" | "Unlock" | "Proclaim" | "Resign":
                state.revision = a.response.header.revision
            case "Compact":
                state.compacted = request.revision
            case "LeaseGrant" if request.ID == 0:
                self._lease_ids.update(self._granted(operation, a, b))
                state.assigned_leases.append(a.response.ID)
            case "LeaseGrant":
                state.leases.add(request.ID)
            case "LeaseRevoke":
                state.revision = a.response.header.revision
                state.leases.discard(request.ID)
                if request.ID in state.assigned_leases:
                    state.assigned_leases.remove(request.ID)
            case "WatchCreate":
                state.next_watch_id = max(state.next_watch_id, request.watch_id + 1)
                if not a.response.canceled:
                    start = request.start_revision
                    state.watches[operation.stream, request.watch_id] = -1 if 0 < start <= state.compacted else start
            case "WatchCancel":
                state.watches.pop((operation.stream, request.watch_id), None)

    # --- Watches -------------------------------------------------------------------------------------------------

    def _watch(self, operation: Operation) -> tuple[Outcome, Outcome]:
        if operation.stream not in self._streams:
            a_side, b_side = (transport.open_watch(operation.user) for transport in self._transports)
            self._streams[operation.stream] = a_side, b_side
        pair = self._streams[operation.stream]
        if operation.method == "WatchCreate":
            a, b = (stream.create(operation.request) for stream in pair)
            if 0 < operation.request.start_revision <= self.state.revision:
                self._let_catch_up(pair, operation.request.watch_id)
            return a, b
        if operation.method == "WatchProgress":
            self._wait_for_events()
            a, b = (stream.progress() for stream in pair)
            return a, b
        self.compare_watch(operation.stream, operation.request.watch_id)
        a, b = (stream.cancel(operation.request.watch_id) for stream in pair)
        return a, b

    def _let_catch_up(self, pair: tuple[Watches, Watches], watch_id: int) -> None:
        """Wait until a new watch has received its history, which a compaction would otherwise cut at a random point."""
        self._wait_quiet(
            lambda: [
                (len(history.events), history.closing is not None)
                for history in (stream.histories.get(watch_id) for stream in pair)
                if history is not None
            ]
        )

    @staticmethod
    def _wait_quiet(state: Callable[[], list[Any]]) -> None:
        """Wait until `state` has not changed for `QUIET_SECONDS`, or for `WATCH_SETTLE_SECONDS` at most."""
        seen: list[Any] = [None]

        def is_quiet() -> bool:
            seen.append(state())
            return bool(seen[-1] == seen[-2])

        _settle(is_quiet, interval_seconds=QUIET_SECONDS)

    def _wait_for_events(self) -> None:
        """Wait until both servers have delivered the same number of events and no more arrive."""
        _settle(self._event_counts_match)
        streams = [side for pair in self._streams.values() for side in pair]
        self._wait_quiet(
            lambda: [[len(history.events) for history in list(side.histories.values())] for side in streams]
        )

    def _event_counts_match(self) -> bool:
        """Return whether each open watch has as many events from A as from B. Cancelled watches may differ."""
        pairs = (
            [side.histories[watch_id] for side in self._streams[stream]] for stream, watch_id in self.state.watches
        )
        return all(len(a.events) == len(b.events) for a, b in pairs)

    def compare_watches(self) -> None:
        """Compare all open watches once no more events arrive."""
        self._wait_for_events()
        for stream, watch_id in list(self.state.watches):
            self.compare_watch(stream, watch_id)

    def compare_watch(self, stream: int, watch_id: int) -> None:
        """Compare the events of one watch, after a limited wait for both servers to deliver the same number."""
        a, b = (side.histories[watch_id] for side in self._streams[stream])
        _settle(lambda: len(a.events) == len(b.events))
        comparison = Comparison(self._lease_ids)
        for label, history in (("A", a), ("B", b)):
            comparison.mismatches.extend(f"{label}: {mismatch}" for mismatch in history.mismatches)
        if len(a.events) != len(b.events):
            comparison.mismatches.append(f"events: {len(a.events)} != {len(b.events)}")
        for index, (left, right) in enumerate(zip(a.events, b.events, strict=False)):
            if left != right:
                comparison.message(f"events[{index}]", left, right)
                if comparison.mismatches:
                    comparison.mismatches += [f"A: {abbreviate(left)}", f"B: {abbreviate(right)}"]
            if comparison.mismatches:
                break
        self.report.events += len(a.events)
        a.events.clear()
        b.events.clear()
        if comparison.mismatches and self.report.difference is None:
            operation = next(
                sent
                for sent in self.report.history
                if sent.method == "WatchCreate" and (sent.stream, sent.request.watch_id) == (stream, watch_id)
            )
            self.report.difference = Difference(len(self.report.history) - 1, operation, comparison.mismatches)


def _translate(message: Any, id_map: dict[int, int]) -> None:
    for descriptor, value in message.ListFields():
        if descriptor.message_type is not None:
            for part in value if descriptor.is_repeated else (value,):
                _translate(part, id_map)
        elif descriptor.name in ("lease", "ID", "targetID", "rev") and value in id_map:
            setattr(message, descriptor.name, id_map[value])


def _hash(outcome: Outcome) -> int | None:
    return None if outcome.response is None else outcome.response.hash


def _hash_pair_agrees(pair: tuple[Outcome, Outcome]) -> bool:
    return _hash(pair[0]) == _hash(pair[1])


def compare_servers(a: Transport, b: Transport, seed: int, count: int) -> Report:
    """Reset both servers and run `count` random operations."""
    return Run(a, b, seed, reset_servers(a.client, b.client)).run_random(count)


def _settle(condition: Callable[[], bool], interval_seconds: float = 0.01) -> None:
    """Give the servers time to meet `condition`. If they do not, the next comparison reports how they differ."""
    with suppress(NotInTimeError):
        eventually(condition, "the servers settle", WATCH_SETTLE_SECONDS, interval_seconds)
