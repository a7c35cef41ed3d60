"""A machine of the simulated cluster, and the successive member processes that run on it."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trio

import dualmode
from dualmode import datadir
from dualmode.config.option import Mode
from dualmode.config.settings import AuthSettings, AutopilotSettings, CoreSettings
from dualmode.edge.flusher import Flusher
from dualmode.errors import NoSpaceError, StartError, StorageError
from dualmode.member.cluster.peer_service import MemberPeerService
from dualmode.member.directory.open_member import Bootstrap, OpenMember, open_member
from dualmode.member.peering import Peering
from dualmode.member.replica.environment import Environment
from dualmode.member.server import MemberServer
from dualmode.member.state import identity
from dualmode.peer.interface import MemberIdentity
from dualmode.storage.mvcc.budget import ApplyBudget
from tests.campaigns.sim.disk import Disk, SimulatedDiskSync, make_run_blocking
from tests.campaigns.sim.durability import SyncedLog
from tests.campaigns.sim.etcd_behaviour import behave_as_etcd
from tests.campaigns.sim.network import Network, SimulatedPeerClient, SimulatedTransport
from tests.campaigns.sim.plan import Plan
from tests.campaigns.sim.prefetches import SimulatedPrefetches
from tests.campaigns.sim.trace import Trace

_DATE_SECONDS = 1_700_000_000.0
#: How long a member must be connected to count for a membership change: in dualmode, and in a run of a few seconds.
_HEALTHY_AFTER_SECONDS = 5.0
_CONNECTED_SECONDS = 0.2
AUTOPILOT = AutopilotSettings(promote_after_seconds=0.4, remove_after_seconds=0.7)


class Observer:
    """The hooks through which checkers observe a member, before any client or peer can."""

    def on_opened(self, process: MemberProcess) -> None: ...

    def on_logged(self, process: MemberProcess, entries: list[Any], is_truncating: bool) -> None: ...

    def on_applying(self, process: MemberProcess, entries: list[Any]) -> None: ...

    def on_commits(self, process: MemberProcess, commits: list[Any]) -> None: ...

    def on_applied(self, process: MemberProcess) -> None: ...

    def on_installed(self, process: MemberProcess) -> None: ...


class MemberProcess:
    """One run of a member process, from its start to its exit."""

    def __init__(self, node: Node, number: int) -> None:
        self.node = node
        self.is_alive = False
        self._files = node.disk.files
        self.has_crashed = False
        self.began_at = trio.current_time()
        self.scope = trio.CancelScope()
        #: The clients' calls and streams, which are disconnected when the process exits.
        self.calls: dict[Any, None] = {}
        self._rng = random.Random(f"reads {node.plan.seed} {node.name} {number}")
        self._open(random.Random(f"{node.plan.seed} {node.name} {number}"))

    def _open(self, rng: random.Random) -> None:
        node, plan = self.node, self.node.plan
        directory = node.disk.directory
        self.opened = node.open(directory, node.has_force_flag)
        node.has_force_flag = False
        self.prefetches = SimulatedPrefetches(node.disk, self.opened.store, self._rng, plan.prefetch_seconds)
        environment = Environment(
            rng=rng,
            unix_seconds=lambda: _DATE_SECONDS + node.date_offset_seconds + trio.current_time(),
            make_disk_sync=lambda observe, polling: SimulatedDiskSync(node.disk, self.read),
            run_blocking=make_run_blocking(node.disk),
            statvfs=os.statvfs,
            start_prefetch=self.prefetches.start,
        )
        token = f"jwt,sign-method=HS256,priv-key={__file__},ttl=24h"  # Any file will do as the shared secret.
        options = CoreSettings(
            directory,
            heartbeat_seconds=0.1 / node.clock_rate,
            election_seconds=plan.election_seconds / node.clock_rate,
            pre_vote=plan.pre_vote,
            snapshot_count=plan.snapshot_count,
            snapshot_catch_up_entries=plan.catch_up_entries,
            commit_notice_delay_seconds=0.05,  # Simulated writes are sparse, and would rarely fall within the default.
            wal_segments_kept=plan.segments_kept,
            free_space_bytes=plan.reserve_bytes,
            slow_apply_seconds=1e9,
            watch_progress_seconds=3.0,
            lease_checkpoint=plan.lease_checkpoints,
            lease_checkpoint_interval_seconds=1.0,  # The simulation's leases last only seconds.
            lease_checkpoint_persist=plan.lease_checkpoints,
            corrupt_check_seconds=7.0,
            compact_hash_check_seconds=3.0,
            auth=AuthSettings(token if plan.has_jwts else "simple", bcrypt_cost=4, trusts_certificates=True),
            autopilot=AUTOPILOT if plan.has_autopilot else AutopilotSettings(),
        )
        client: Any = SimulatedPeerClient(node.network, self.opened.member_id)
        identity = MemberIdentity(
            self.opened.member_id, self.opened.cluster_id, (node.peer_url,), dualmode.ETCD_VERSION
        )
        self.transport: Any = SimulatedTransport(node.network, self, identity, node.snapshots)
        # Each step of a paused entry takes simulated time, so that faults can interrupt it.
        budget = ApplyBudget(keys=plan.apply_budget_keys, pause_seconds=node.pause_seconds)
        self.member = MemberServer(
            options, self.opened, Flusher(), environment, peers=self.transport, peer_client=client, apply_budget=budget
        )
        #: The RPC handlers by name, each behind its permission check.
        self.handlers: dict[str, Any] = {method.name: method.handler for method in self.member.methods()}
        joined = node.bootstrap.joined
        remotes = tuple(one for one in joined.members if one.id != joined.member_id) if joined else ()
        self.receiver = Peering(self.member, self.transport, remotes, admits=lambda message: True)
        member = self.member
        self.peer_service = MemberPeerService(
            member.settings,
            member.replica,
            member.state,
            member.services.cluster,
            member.services.lease,
            member.calls.hasher,
        )
        self._set_clock_rate()
        if node.member_id in node.network.etcd_ids:
            behave_as_etcd(self)
        member.services.cluster.connected_since = self._connected_since
        self._observe(node.observer)
        node.synced_log = SyncedLog(self)

    def _connected_since(self, member_id: int) -> float | None:
        since = self.transport.active_since(member_id)
        return None if since is None else since - _HEALTHY_AFTER_SECONDS + _CONNECTED_SECONDS

    def _set_clock_rate(self) -> None:
        """Make the member's lease clocks run at this machine's rate."""
        member: Any = self.member
        rate = self.node.clock_rate

        def now() -> float:
            return trio.current_time() * rate

        member.lease_expiry._now = member.services.lease._now = member.applier._leases._now = now

    def _observe(self, observer: Observer) -> None:
        batches: Any = self.member.replica._batches
        run, publish = batches.run, batches._publish
        storage: Any = self.opened.raft_storage
        append = storage.append
        applying: Any = self.member.replica.applying
        installed = applying.installed

        def append_observed(entries: list[Any]) -> None:
            is_truncating = bool(entries) and entries[0].index <= storage.last_index()
            append(entries)
            if entries and not self.has_crashed:
                observer.on_logged(self, entries, is_truncating)

        def installed_observed(conf_state: Any) -> None:
            installed(conf_state)
            observer.on_installed(self)

        def publish_observed(commits: list[Any]) -> None:
            observer.on_commits(self, commits)
            publish(commits)

        def run_observed(entries: list[Any]) -> None:
            observer.on_applying(self, entries)
            run(entries)
            observer.on_applied(self)

        batches.run, batches._publish, storage.append = run_observed, publish_observed, append_observed
        applying.installed = installed_observed
        observer.on_opened(self)

    async def run_until_exit(self) -> None:
        """Run the member until it crashes, stops, is removed or fails a sync. Any other error fails the run."""
        node = self.node
        try:
            with self.scope:
                async with trio.open_nursery() as nursery:
                    node.network.processes[node.member_id] = self
                    self.is_alive = True
                    nursery.start_soon(self._stop_when_removed)
                    if node.plan.prefetch_seconds:
                        nursery.start_soon(self.prefetches.switch)
                    await nursery.start(self.receiver.run)
                    await self.receiver.checks.check_at_start()
                    await nursery.start(self.member.run)
                    nursery.start_soon(self.receiver.announce, node.name, [f"http://{node.name}:2379"])
                    await trio.sleep_forever()
        except* (StorageError, OSError):
            if not self.may_fail:
                raise
        finally:
            self._disconnect()
            try:
                self.opened.close()
            except (StorageError, OSError):
                if not self.may_fail:
                    raise

    @property
    def may_fail(self) -> bool:
        """Whether a disk fault justifies the member's exit with an error."""
        return self.has_crashed or self._files.failed_syncs > 0

    async def _stop_when_removed(self) -> None:
        await self.receiver.removed.wait()
        await self.receiver.leave()
        self.node.trace.note("removed", self.node.name)
        self.node.is_removed = True
        self._disconnect()
        self.scope.cancel()

    def _disconnect(self, is_power_cut: bool = False) -> None:
        if self.is_alive:
            self.is_alive = False
            del self.node.network.processes[self.node.member_id]
            if not is_power_cut:
                self.node.network.process_exited(self.node.member_id)
            for call in list(self.calls):
                call.disconnect()

    def crash(self, is_power_cut: bool) -> None:
        """Kill the member, so that it sends nothing more."""
        if self.receiver.removed.is_set() and self.member.replica.is_leader:
            self.node.has_crashed_while_leaving = True
        self._disconnect(is_power_cut)
        self.has_crashed = True
        self.node.disk.crash(is_power_cut)
        self.scope.cancel()

    def read(self, handle: Callable[[], None]) -> None:
        """Run `handle` as a socket read. Most are processed at once; the others wait for the task and form batches."""
        flusher, is_round = self.member.resources.flusher, self._rng.random() < 0.7
        if is_round:
            flusher.begin_round()
        try:
            with flusher:
                handle()
        finally:
            flusher.end_round()


class Node:
    """A machine with a disk, a clock and a member's identity."""

    def __init__(
        self,
        name: str,
        bootstrap: Bootstrap,
        member_id: int,
        disk: Disk,
        snapshots: Path,
        rng: random.Random,
        *,
        plan: Plan,
        network: Network,
        trace: Trace,
        observer: Observer,
    ) -> None:
        self.name = name
        self.peer_url = bootstrap.members[name][0]
        self.bootstrap = bootstrap
        self.member_id = member_id
        self.disk = disk
        #: The directory for incoming snapshots. It is a real one, because the files are memory-mapped.
        self.snapshots = snapshots
        snapshots.mkdir()
        self.plan = plan
        self.network = network
        self.trace = trace
        self.observer = observer
        self.clock_rate = 1 + rng.uniform(-plan.clock_drift, plan.clock_drift)
        self.date_offset_seconds = rng.uniform(-1, 1) * plan.date_offset_seconds
        #: The duration of a step of a paused entry. Machines differ in speed, so any of them may apply an entry first.
        self.pause_seconds = rng.choice((0.001, 0.005, 0.02))
        self.is_removed = False
        #: Whether it crashed as a removed leader that was waiting for the others to learn of its removal.
        self.has_crashed_while_leaving = False
        #: Whether its next start forces a new cluster.
        self.has_force_flag = False
        self.process: MemberProcess | None = None
        #: That of the latest process that has started.
        self.synced_log: SyncedLog | None = None
        self._start_count = 0
        #: Called when the member has exited and should be restarted.
        self.on_ended: Callable[[Node], None] = lambda _: None
        self._ended = trio.Event()
        #: Owns the processes and the tasks of their calls.
        self.nursery: trio.Nursery

    @property
    def is_up(self) -> bool:
        """Whether a member process is running."""
        return self.process is not None

    def open(self, directory: Path, is_forced: bool = False) -> OpenMember:
        """Open this member's data directory, or a copy of it."""
        member_dir = datadir.claim(directory, Mode.MEMBER)
        forced_peer_urls = (self.peer_url,) if is_forced else None
        return open_member(member_dir, member_dir / "wal", self.bootstrap, forced_peer_urls, self.plan.segment_bytes)

    def start(self, nursery: trio.Nursery) -> None:
        """Start a member on the disk's current content."""
        assert self.process is None
        self.nursery = nursery
        self._start_count += 1
        self.trace.note("start", self.name)
        for path in self.snapshots.iterdir():
            path.unlink()
        files = self.disk.files
        try:
            self.process = MemberProcess(self, self._start_count)
        except NoSpaceError:  # Starting needs disk space. The supervisor tries again.
            self._end()
            return
        except (StorageError, StartError):
            if not files.is_gone and not files.failed_syncs:
                raise
            self._end()
            return
        self._ended = trio.Event()
        nursery.start_soon(self._run_process, self.process)

    async def _run_process(self, process: MemberProcess) -> None:
        try:
            await process.run_until_exit()
        finally:
            self.process = None
            self._ended.set()
        self._end()

    def _end(self) -> None:
        if self.disk.files.failed_syncs:
            # The process is gone, and its unsynced data remains in the page cache.
            self.trace.note("failed sync", self.name)
            self.disk.crash(is_power_cut=False)
        if not self.is_removed:
            self.on_ended(self)

    async def crash(self, is_power_cut: bool) -> None:
        """Crash the member and wait until its tasks have ended."""
        process = self.process
        if process is None or not process.is_alive:
            return
        self.trace.note("power cut" if is_power_cut else "kill", self.name)
        process.crash(is_power_cut)
        await self._ended.wait()

    def crash_at_change(self, changes: int, is_power_cut: bool) -> None:
        """Crash the member in place of the file operation that follows the next `changes` ones."""

        def crash_now() -> None:
            self.trace.note(
                "power cut during a file operation" if is_power_cut else "kill during a file operation", self.name
            )
            if self.process is not None:
                self.process.crash(is_power_cut)
            else:  # The member is still starting.
                self.disk.crash(is_power_cut)

        self.disk.crash_after(changes, crash_now)

    async def stop(self) -> None:
        """Shut the member down gracefully, as SIGTERM does."""
        if self.process is None or not self.process.is_alive:
            return
        self.trace.note("stop", self.name)
        process, ended = self.process, self._ended
        await process.receiver.hand_over()
        process.scope.cancel()
        await ended.wait()


def bootstrap_id(name: str, bootstrap: Bootstrap) -> int:
    """Return the member ID that `bootstrap` yields for `name`."""
    return identity.member_id(bootstrap.members[name], bootstrap.cluster_token)
