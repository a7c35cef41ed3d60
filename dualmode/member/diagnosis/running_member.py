"""The part of a member's observation that needs a running replica."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import trio

from dualmode.config.settings import MemberSettings
from dualmode.diagnosis.checks import SLOW_SYNC_SECONDS
from dualmode.diagnosis.lasting import HEAVY_WRITES_BYTES, LEARNER_SECONDS, STALLED_SYNC_SECONDS, WINDOW_SECONDS
from dualmode.diagnosis.observation import Observation, ObservedPeer
from dualmode.member.cluster.reconfiguration import is_caught_up
from dualmode.member.diagnosis.exits import is_for_this_cluster
from dualmode.member.diagnosis.trends import Durations, Recent, Streak
from dualmode.member.maintenance.facts import alarm_name
from dualmode.member.peering import Peering
from dualmode.member.server import MemberServer
from dualmode.peer.exit_notice import ExitNotice
from dualmode.peer.failures import Failure, FailureKind
from dualmode.peer.member import Member
from dualmode.peer.member_state import MemberState
from dualmode.rpc.loop_monitor import LOOP_MONITOR
from dualmode.runtime.conditions import QUIET_SECONDS, Condition
from dualmode.storage.disk_space import lacks_inodes
from dualmode.storage.engines import choice

#: A client, such as kube-apiserver, is taken to compact regularly for this long after each compaction.
_COMPACTION_SECONDS: Final = 86_400.0
#: The period over which the time in slow event-loop iterations, and the store's growth, are added up.
_LOAD_SECONDS: Final = 60.0
#: How long the exit of a process outside the member list is shown. Kubernetes restarts a failing pod within 5 minutes.
_EXIT_SECONDS: Final = 360.0

#: Functions that sample what the clients do at the given time, and return the conditions that it shows.
CallChecks = Sequence[Callable[[float], Iterable[Condition]]]


class RunningMember:
    """A member's replica, with the recent history of its counters. Each call of `added_to` extends that history."""

    def __init__(
        self,
        settings: MemberSettings,
        member: MemberServer,
        peering: Peering,
        memory_refusals: Callable[[], float],
        calls: CallChecks,
    ) -> None:
        """`memory_refusals` returns how many requests have been refused for lack of memory."""
        self._settings = settings
        self.member = member
        self.peering = peering
        self._calls = calls
        self._sync_samples = deque([self._count_syncs()], maxlen=2)
        self._compacted = 0
        self._compacted_at = -math.inf
        self._memory_refusals = memory_refusals
        #: The last term that was seen with a leader, and the number of later ones that began without a handover.
        self._led_term = self._elections = 0
        self._recent_elections = Recent(WINDOW_SECONDS)
        self._stalled_syncs = Recent(WINDOW_SECONDS)
        self._disconnects: dict[int, Recent] = defaultdict(lambda: Recent(WINDOW_SECONDS))
        self._blocked = Recent(_LOAD_SECONDS)
        self._growth = Recent(_LOAD_SECONDS)
        self._written = Recent(_LOAD_SECONDS)
        self._failing_writes = Streak(QUIET_SECONDS)
        self._refusing = Streak(QUIET_SECONDS)
        self._caught_up_learners = Durations()

    @property
    def has_joined(self) -> bool:
        """Whether the store has this member's announcement, and thus the users as of its first start at least."""
        own = self.member.state.membership.get(self.member.opened.member_id)
        return own is not None and bool(own.client_urls)

    def sample(self) -> None:
        """Record the syncs and compactions so far."""
        self._sync_samples.append(self._count_syncs())
        if self.member.store.compacted > self._compacted:
            self._compacted, self._compacted_at = self.member.store.compacted, trio.current_time()

    def added_to(self, seen: Observation, rows: Mapping[int, Mapping[str, Any]]) -> Observation:
        """Return `seen` with the replica's state. `rows` has the overview's row for each member that was queried."""
        now = trio.current_time()
        member, replica, store = self.member, self.member.replica, self.member.store
        members = member.state.membership.members()
        names = {one.id: one.name for one in members}
        (syncs, slow_syncs), (earlier, earlier_slow) = self._count_syncs(), self._sync_samples[0]
        is_compacting = (
            member.compactors.auto is not None
            or store.compacted > self._compacted
            or now - self._compacted_at < _COMPACTION_SECONDS
        )
        is_disk_full = self.is_disk_full
        return replace(
            seen,
            has_joined=self.has_joined,
            is_voter=replica.node.id in replica.conf_state.voters,
            lacks_leader=bool(members) and not replica.has_leader,
            peers=tuple(self._peer(one, rows.get(one.id, {}), now) for one in members if one.id != replica.node.id),
            unlisted_exit=self._unlisted_exit(now),
            alarms=tuple((alarm_name(one.alarm), names.get(one.memberID, "")) for one in member.state.alarms.raised()),
            size_bytes=store.total_size,
            quota_bytes=member.settings.quota_bytes or 0,
            uses_sqlite=store.backend.engine_name == choice.SQLITE,
            minute_growth_bytes=self._growth_bytes(now),
            has_heavy_writes=self._written.increase(store.total_size, now) >= HEAVY_WRITES_BYTES,
            uncompacted_revisions=0 if is_compacting else store.revision - self._compacted,
            is_disk_full=is_disk_full,
            lacks_inodes=is_disk_full and self._lacks_inodes(),
            is_disk_hung=replica.is_cut_off_by_disk,
            syncs=syncs - earlier,
            slow_syncs=slow_syncs - earlier_slow,
            ready_learners=self._ready_learners(seen.is_serving, now),
            max_learners=member.settings.max_learners,
            heartbeat_seconds=member.settings.heartbeat_seconds,
            elections=round(self._recent_elections.increase(self.count_elections(), now)),
            stalled_syncs=round(self._stalled_syncs.increase(self._count_syncs(STALLED_SYNC_SECONDS)[1], now)),
            blocked_share=min(1.0, self._blocked.increase(LOOP_MONITOR.blocked_seconds, now) / _LOAD_SECONDS),
            failing_writes_seconds=self._failing_writes.seconds(member.replica.counters.proposals_failed, now),
            memory_refusals_seconds=self._refusing.seconds(self._memory_refusals(), now),
            token_groups=_token_groups(rows.values()),
            prefix_shares=self._prefix_shares(),
            conditions=(*seen.conditions, *(one for check in self._calls for one in check(now))),
        )

    def _lacks_inodes(self) -> bool:
        directories = self._settings.member_dir, self._settings.wal_dir
        return any(lacks_inodes(self.member.resources.environment.statvfs(directory)) for directory in directories)

    def _peer(self, member: Member, row: Mapping[str, Any], now: float) -> ObservedPeer:
        peer = ObservedPeer(
            member.name or f"{member.id:x}",
            not member.is_learner,
            bool(member.name),
            row.get("fault", ""),
            FailureKind[row.get("fault_kind", FailureKind.UNKNOWN.name)],
            member_id=f"{member.id:x}",
            peer_urls=member.peer_urls,
            may_be_etcd=self._may_be_etcd(member.id),
        )
        if "conditions" in row:
            state = MemberState.from_json({**row, "token_fingerprint": ""})  # The overview withholds it.
            peer = replace(peer, conditions=state.conditions)
        remote = self.peering.transport.peers.get(member.id)
        if remote is None:
            return peer
        peer = replace(peer, disconnects=round(self._disconnects[member.id].increase(remote.counters.disconnects, now)))
        if remote.active_since is None and peer.error_kind is not FailureKind.TLS:
            failure = remote.last_failure or Failure(f"no connection to {', '.join(member.peer_urls)}")
            # What a running peer shows is newer than an earlier exit. A pod that is down may have no address.
            if (exited := remote.failed_start) and failure.kind in (FailureKind.UNKNOWN, FailureKind.UNRESOLVED):
                return replace(peer, error=failure.text, error_kind=exited.kind, exit_error=exited.text)
            return replace(peer, error=failure.text, error_kind=failure.kind)
        return replace(
            peer,
            clock_ahead_seconds=remote.clock_ahead_seconds,
            round_trip_seconds=min(remote.round_trips),
            needs_release=self.member.etcd_members.needed_release(member.id),
        )

    def _may_be_etcd(self, member_id: int) -> bool:
        transport = self.peering.transport
        if self._settings.cluster.unattended and transport.server_version(member_id) is None:
            return False  # A peer that has not connected yet is almost certainly unattended too.
        return not transport.runs_dualmode(member_id)

    def _unlisted_exit(self, now: float) -> ExitNotice | None:
        """Return the last notice from outside the member list, unless it is old, foreign, or its sender has joined."""
        transport = self.peering.transport
        if transport.unlisted_exit is None:
            return None
        notice, received_at = transport.unlisted_exit
        has_joined = any(
            not set(one.peer_urls).isdisjoint(notice.peer_urls)
            or (one.name == notice.name and one.id in self.member.services.cluster.roster.connected)
            for one in self.member.state.membership.members()
        )
        member_urls = [url for one in self.member.state.membership.members() for url in one.peer_urls]
        is_foreign = not is_for_this_cluster(notice, self._settings, member_urls)
        if is_foreign or has_joined or now - received_at > _EXIT_SECONDS:
            transport.unlisted_exit = None
            return None
        return notice

    def _growth_bytes(self, now: float) -> int:
        """Return the store's recent growth, except on a follower, which may be catching up, or between compactions."""
        if not self.member.replica.is_leader or now - self._compacted_at < WINDOW_SECONDS:
            self._growth = Recent(_LOAD_SECONDS)
        return round(self._growth.increase(self.member.store.total_size, now))

    @property
    def is_disk_full(self) -> bool:
        return not self.member.replica.free_space.has_space or self.member.log.writer.is_disk_full

    def count_elections(self) -> int:
        """Return the elections since the first leader. A learner counts none, since it is not told of handovers."""
        replica = self.member.replica
        if replica.has_leader and replica.node.term > self._led_term:
            is_handover = replica.node.term == self.peering.handover_term
            self._elections += bool(self._led_term) and not is_handover and not replica.is_learner
            self._led_term = replica.node.term
        return self._elections

    def _ready_learners(self, is_serving: bool, now: float) -> tuple[tuple[str, str], ...]:
        """Return the learners that have been caught up for a while, which only the leader and they themselves know."""
        replica = self.member.replica
        learners = {one.id: one.name for one in self.member.state.membership.members() if one.is_learner and one.name}
        caught_up = {replica.node.id} if is_serving and replica.has_leader else set()
        if learners and replica.is_leader:
            progress, connected = replica.node.status().progress, self.member.services.cluster.roster.connected
            last = self.member.opened.raft_storage.last_index()
            caught_up = {one for one in progress if one in connected and is_caught_up(progress[one].match, last)}
        durations = self._caught_up_learners.seconds(caught_up & learners.keys(), now)
        due_seconds = LEARNER_SECONDS + self.member.settings.autopilot.promote_after_seconds
        return tuple((learners[one], f"{one:x}") for one, seconds in durations.items() if seconds >= due_seconds)

    def _prefix_shares(self) -> tuple[float, ...]:
        shares = []
        for usage in self.member.quotas.prefixes.usages if self.member.quotas.prefixes else ():
            used = ((usage.keys, usage.limit.max_keys), (usage.size_bytes, usage.limit.max_bytes))
            shares.append(max((count / limit for count, limit in used if limit), default=0.0))
        return tuple(shares)

    def _count_syncs(self, slow_seconds: float = SLOW_SYNC_SECONDS) -> tuple[int, int]:
        """Return the number of WAL syncs so far, and of the slow ones."""
        syncs = self.member.log.sync_seconds
        return syncs.count, sum(syncs.counts[bisect_right(syncs.bounds, slow_seconds) :])


def _token_groups(rows: Iterable[Mapping[str, Any]]) -> tuple[tuple[str, ...], ...]:
    """Group the dualmode members that accept the same tokens, while authentication is enabled.

    Only a diagnosis that queries its peers has rows, so `ctl diagnose` shows a difference, but the log does not.
    """
    groups: dict[int, list[str]] = defaultdict(list)
    for row in rows:
        if "token_group" in row:
            groups[row["token_group"]].append(row["name"] or row["id"])
    return tuple(sorted(tuple(sorted(names)) for names in groups.values()))
