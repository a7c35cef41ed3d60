"""Does: the one owner of this member's Raft node, log and store: propose, persist, apply, answer.

All proposals that gather during one turn become one batch: one append to the write-ahead log, one sync, one pass of the
store, one round of watch delivery, then the answers, which leave in one write per connection. While the disk syncs
the next batch gathers. Nothing else in the member touches the node, the log's tail or an open pass.

With peers the order within a turn is what keeps promises: a follower says what it has only when that is on its disk; a
leader may send while it writes, since its own word counts only once it has written (Raft thesis, section 10.2.1).
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio

from dualmode.edge.flusher import Flusher
from dualmode.errors import NoSpaceError
from dualmode.member.replica.applying import Applying, Passes
from dualmode.member.replica.free_space import FreeSpace
from dualmode.member.replica.large_deletions import LongRequests
from dualmode.member.replica.leadership import Leadership
from dualmode.member.replica.log_writer import LogWriter
from dualmode.member.replica.peer_messages import PeerMessages
from dualmode.member.replica.peers import Peers
from dualmode.member.replica.pending_requests import PendingRequests
from dualmode.member.replica.raft_cycle import RaftCycle
from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.member.replica.single_writes import SingleWrites
from dualmode.member.replica.trace import Trace
from dualmode.member.replica.wanted_snapshots import WantedSnapshots
from dualmode.member.state.applier import Applier
from dualmode.member.state.cluster.conf_changes import changes_members
from dualmode.raft import (
    ConfState,
    ProgressState,
    ProposalDropped,
    RawNode,
    Ready,
    Snapshot,
    StateType,
)
from dualmode.rpc.calls import Reply
from dualmode.runtime import log
from dualmode.runtime.waking import WakeUp
from dualmode.storage.mvcc import Commit, Store

#: A slow disk delays one heartbeat after the other: between two lines they are only counted.
LATE_HEARTBEAT_LOG_SECONDS: Final = 60.0


#: How often the file system is asked: who fills a disk is quick.
FREE_SPACE_CHECK_SECONDS: Final = 0.2

_log = log.get("replica")


class LateHeartbeats:
    """Of one member."""

    def __init__(self, interval_seconds: float, counters: ReplicaCounters) -> None:
        self._interval_seconds = interval_seconds
        self._counters = counters
        self._told = 0
        self._told_at = -math.inf

    def note(self, now: float, after_seconds: float) -> None:
        """One has left so long after the one before."""
        self._counters.late_heartbeats += 1
        if now - self._told_at < LATE_HEARTBEAT_LOG_SECONDS:
            return
        _log.warning(
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
            heartbeat_interval=f"{self._interval_seconds * 1000:g}ms",
            took=f"{after_seconds * 1000:.0f}ms",
            times=self._counters.late_heartbeats - self._told,
        )
        self._told, self._told_at = self._counters.late_heartbeats, now


class Replica:
    """Drives consensus for this member. Services ask its `pending`; `run` is its task."""

    def __init__(
        self,
        node: RawNode,
        conf_state: ConfState,
        store: Store,
        applier: Applier,
        log_writer: LogWriter,
        counters: ReplicaCounters,
        *,
        request_timeout_seconds: float,
        tick_seconds: float,
        max_request_bytes: int,
        slow_apply_seconds: float,
        next_request_id: Callable[[], int],
        publish: Callable[[list[Commit]], None],
        flusher: Flusher,
        free_space: FreeSpace,
        peers: Peers,
        snapshots: WantedSnapshots,
        admit: Callable[[int, Any, Reply], Reply],
        on_applied: Callable[[], None],
        install: Callable[[Ready, Snapshot], Awaitable[None]],
    ) -> None:
        """`admit` says whether the quota has room for a request. `on_applied` is called after each pass of the store;
        `install` puts the state of a snapshot from the leader in place of ours."""
        self.node = node
        self.store = store
        self.applier = applier
        self.counters = counters
        self._late_heartbeats = LateHeartbeats(tick_seconds, counters)
        self._log_writer = log_writer
        self._tick_seconds = tick_seconds
        self._flusher = flusher
        self.free_space = free_space
        self._peers = peers
        self.leadership = Leadership(node, self._is_connected_since)
        #: What services call, and what waits.
        self.pending = pending = PendingRequests(
            self.leadership,
            counters,
            free_space,
            request_timeout_seconds=request_timeout_seconds,
            max_request_bytes=max_request_bytes,
            next_request_id=next_request_id,
            flush=flusher.flush,
            wake=self._wake_up,
            admit=admit,
        )
        self._passes = Passes(node, conf_state, applier, pending.waiting, pending.changes, publish, flusher.send_now)
        #: What is committed reaches the store here.
        long = LongRequests(applier, pending.waiting)
        self.applying = Applying(store, self._passes, pending.reads, counters, flusher, long, on_applied)
        self._cycle = RaftCycle(
            node, pending, self.leadership, applier, self._passes, counters, slow_apply_seconds, self._wake_up
        )
        #: What goes past the task.
        self.single_writes = SingleWrites(
            node, self._cycle, pending, log_writer, self.applying, store, flusher, self._wake_up
        )
        pending.on_proposal = self.single_writes.on_proposal
        self._wake = WakeUp()
        #: What the transport and the node say to each other.
        self.peer_messages = PeerMessages(
            node, self._wake_up, peers, snapshots, proposal_ticks=max(1, round(request_timeout_seconds / tick_seconds))
        )
        self.peer_messages.take_back = pending.take_back
        self.install = install
        self._ticks_due = 0
        self._ticked_at = 0.0
        self._space_looked_at = -math.inf

    def transfer_leadership(self, target: int) -> None:
        """Begins to hand the leadership over; whether it comes to that shows in `node.leader`."""
        self.node.transfer_leader(target)
        self._wake_up()

    @property
    def is_leader(self) -> bool:
        """Whether this member leads."""
        return self.node.leader == self.node.id

    @property
    def has_leader(self) -> bool:
        """Whether a leader is known."""
        return self.node.leader != 0

    @property
    def conf_state(self) -> ConfState:
        """The configuration as of the applied index."""
        return self._passes.conf_state

    @property
    def has_sole_voter(self) -> bool:
        """Whether this member decides alone."""
        return self._cycle.has_sole_voter

    @property
    def is_learner(self) -> bool:
        """Whether this member is told everything and decides nothing."""
        return self.node.id in self._passes.conf_state.learners

    @property
    def slowest_follower_index(self) -> int | None:
        """Of the members that follow the log as it is written: how far the last of them has come. None: this member
        does not lead, or nobody follows."""
        followers = (one for peer, one in self.node.status().progress.items() if peer != self.node.id)
        return min((one.match for one in followers if one.state is ProgressState.REPLICATE), default=None)

    def hurry(self, ticks: int) -> None:
        """Time passes quicker: at a start nobody leads, and waiting for that to show is waiting for nothing."""
        self._ticks_due += ticks
        self._wake_up()

    def _wake_up(self) -> None:
        self._wake.set()

    # --- The task ----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Works until cancelled. Raises `StorageError` when the disk does not take what it must."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._tick)
            try:
                # What is committed is applied first: before, the node does not even know that it is a voter.
                await self._turn()
                if self.has_sole_voter:
                    # Nobody else could vote: waiting for an election timeout would only delay the start.
                    self.node.campaign()
                while True:
                    self._wake.clear()
                    await self._turn()
                    if not self._has_work():
                        await self._wake.wait()
            finally:
                self._stop()

    def _has_work(self) -> bool:
        if (
            self.applying.long.is_preparing
            or self._ticks_due
            or self.peer_messages.has_arrived
            or self.node.has_ready()
        ):
            return True
        return self.leadership.takes_proposals and (self.pending.has_work or self._may_change_members)

    async def _tick(self) -> None:
        while True:
            now = trio.current_time()
            if now - self._space_looked_at >= FREE_SPACE_CHECK_SECONDS:
                self._space_looked_at = now
                self.free_space.look()
            self.pending.expire(now)
            await trio.sleep(self._tick_seconds)
            # Ticks that came while the disk held everything up are not made up for: what others have said meanwhile
            # has not been heard yet, and a thousand ticks at once would be an election.
            self._ticks_due = max(self._ticks_due, 1)
            self.leadership.tick()
            self._wake_up()

    async def _turn(self) -> None:
        """Everything there is to do now, up to the next wait."""
        if self.single_writes.fault is not None:
            raise self.single_writes.fault
        self.single_writes.is_held = True
        if self._log_writer.owes_sync:
            await self.single_writes.wait_for_room()
        if self._ticks_due:
            self._ticks_due -= 1
            now, before = trio.current_time(), self._ticked_at
            self._ticked_at = now
            # etcd's measure of a leader that its disk or its machine holds up.
            if self.is_leader and before and now - before > 2 * self._tick_seconds:
                self._late_heartbeats.note(now, now - before)
            self.node.tick()
            self.peer_messages.tick()
        if self.peer_messages.has_arrived:
            self.peer_messages.take_in()
        pending = self.pending
        if self._may_change_members:
            self._propose_change()
        if pending.incoming:
            self._cycle.propose_batch()
        if len(pending.reads):
            self._ask_for_reads()
        while (ready := self._cycle.next_ready()) is not None:
            await self._act_on(ready)
        if self.applying.long.is_preparing:
            await self._prepare()
        self.single_writes.is_held = False

    async def _act_on(self, ready: Ready) -> None:
        trace = Trace()
        messages, is_leading = ready.messages, self.node.state is StateType.LEADER
        settles_change = self._log_writer.settles_change(ready)
        if messages and is_leading and not settles_change:
            self._send(ready)
        if ready.snapshot is not None:
            await self.install(ready, ready.snapshot)
            self.node.go_on_applying()  # what was being prepared is in the snapshot
        else:
            await self._log_writer.write(ready)
        trace.step("wrote and synced the log")
        # A vote, or a word that counts toward a quorum, must not leave before a change of who counts has been applied.
        waits = not is_leading and changes_members(ready.committed_entries)
        if messages and (settles_change if is_leading else not waits):
            self._send(ready)
        for state in ready.read_states:
            self.pending.reads.on_index(state.context, state.index)
        applied = None
        if ready.committed_entries:
            applied = await self.applying.apply_all(ready.committed_entries)
        elif ready.read_states:
            self.applying.serve_reads()
        if waits:
            self._send(ready)
        self._cycle.finish(ready, trace, applied)

    async def _prepare(self) -> None:
        """Some of what a long request needs; then it is everybody else's turn."""
        if not self.store.backend.can_write:
            await trio.sleep(self._tick_seconds)
            return
        with suppress(NoSpaceError):  # the store says when it takes something again
            if self.applying.long.step():
                self.node.go_on_applying()
        await trio.lowlevel.checkpoint()

    def _send(self, ready: Ready) -> None:
        self._flusher.is_gathering = True
        self.peer_messages.send(ready.messages, commit_moved=ready.hard_state is not None)
        self._flusher.flush()

    @property
    def _may_change_members(self) -> bool:
        return self.pending.changes.are_waiting_to_enter and self.node.takes_changes

    def _propose_change(self) -> None:
        if not self.leadership.takes_proposals:
            return
        try:
            self.pending.changes.enter(self.node.propose_conf_change, self.pending.now)
        except ProposalDropped:
            self.leadership.refused()

    def _ask_for_reads(self) -> None:
        if self.node.leader == 0:
            return
        context = self.pending.reads.begin(self.pending.now)
        if context is not None:
            self.node.read_index(context)

    def _is_connected_since(self, since: float) -> bool:
        """To the leader; the leader itself to a majority of the voters."""
        own_id, leader = self.node.id, self.node.leader
        if leader != own_id:
            active = self._peers.active_since(leader)
            return active is not None and active <= since
        voters = self.conf_state.voters
        others = [self._peers.active_since(voter) for voter in voters if voter != own_id]
        connected = sum(active is not None and active <= since for active in others)
        return connected + 1 > len(voters) // 2

    def _stop(self) -> None:
        """The log learns how far it was committed; whoever still waits hears that the server has stopped."""
        self._log_writer.close()
        self.pending.stop()
