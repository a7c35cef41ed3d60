"""A three-member cluster in one process, with real files and an in-memory network that can be partitioned."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from dualmode.config.settings import CoreSettings
from dualmode.edge.flusher import Flusher
from dualmode.errors import DualmodeError, RpcError
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.replica.environment import Environment
from dualmode.member.replica.peers import NoPeers
from dualmode.member.server import MemberServer
from dualmode.peer.interface import SnapshotSource
from dualmode.peer.space_report import SpaceReport
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until

NAMES = ("one", "two", "three")
URLS = {name: (f"http://{name}:2380",) for name in NAMES}


class InMemoryPeers(NoPeers):
    """One member's connection to the in-memory network."""

    def __init__(self, group: Group, own_id: int) -> None:
        self._group = group
        self._own_id = own_id

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self._group.deliver(self._own_id, message)

    def send_snapshot(self, message: Message, source: SnapshotSource) -> None:
        self._group.send_snapshot(message, source)


class ReportingPeers(InMemoryPeers):
    """A connection that also knows which members it reaches, and their disk space."""

    def report_space(self, report: SpaceReport, is_urgent: bool) -> None:
        if is_urgent:
            self._group.spaces[self._own_id] = report

    def space_of(self, member_id: int) -> SpaceReport | None:
        return self._group.spaces.get(member_id)

    def active_since(self, member_id: int) -> float | None:
        is_cut = self._group.isolated & {self._own_id, member_id} or self._group.by_id(member_id) is None
        return None if is_cut else 0.0


class Group:
    """The running members by name, and the network between them."""

    def __init__(
        self, directory: Path, nursery: trio.Nursery, environment: Environment | None = None, **options: Any
    ) -> None:
        """With an `environment`, the members also tell each other the disk space that it shows."""
        self._environment = environment
        self.spaces: dict[int, SpaceReport] = {}
        self.members: dict[str, MemberServer] = {}
        self.isolated: set[int] = set()
        #: Called with every message before delivery; returning False drops it.
        self.should_deliver: Callable[[Message], bool] = lambda message: True
        self.snapshots_sent = 0
        self._directory = directory
        self._nursery = nursery
        self._scopes: dict[str, trio.CancelScope] = {}
        self._stopped: dict[str, trio.Event] = {}
        self._options = {"heartbeat_seconds": 0.05, "election_seconds": 0.5, "free_space_bytes": 0} | options

    # --- Members -----------------------------------------------------------------------------------------------

    async def start(self, name: str) -> MemberServer:
        """Start a member on its existing data directory, or on a new one."""
        member: MemberServer = await self._nursery.start(self._run_member, name)
        return member

    async def _run_member(self, name: str, *, task_status: trio.TaskStatus[MemberServer]) -> None:
        directory = self._directory / name
        (directory / "member").mkdir(parents=True, exist_ok=True)
        bootstrap = Bootstrap(name, URLS, "in-process")
        opened = open_member(directory / "member", directory / "member" / "wal", bootstrap)
        self._stopped[name] = trio.Event()
        try:
            port = (ReportingPeers if self._environment else InMemoryPeers)(self, opened.member_id)
            member = MemberServer(CoreSettings(directory, **self._options), opened, Flusher(), self._environment, port)
            async with trio.open_nursery() as nursery:
                self._scopes[name] = nursery.cancel_scope
                await nursery.start(member.run)
                self.members[name] = member
                task_status.started(member)
        finally:
            self.members.pop(name, None)
            opened.close()
            self._stopped[name].set()

    async def stop(self, name: str) -> None:
        """Stop a member and wait until its files are closed."""
        self._scopes[name].cancel()
        await self._stopped[name].wait()

    def by_id(self, member_id: int) -> MemberServer | None:
        return next((member for member in self.members.values() if member.replica.node.id == member_id), None)

    def name_of(self, member: MemberServer) -> str:
        return next(name for name, other in self.members.items() if other is member)

    async def leader(self, excluding: MemberServer | None = None) -> MemberServer:
        """Wait until all reachable members agree on a leader other than `excluding`, and return it."""

        def agreed() -> MemberServer | None:
            reachable = [member for member in self.members.values() if member.replica.node.id not in self.isolated]
            leaders = {member.replica.node.leader for member in reachable}
            found = self.by_id(leaders.pop()) if len(leaders) == 1 else None
            return found if found is not excluding else None

        await until(agreed)
        found = agreed()
        assert found is not None
        return found

    async def follower(self) -> MemberServer:
        """Wait for a leader, and return another member."""
        leader = await self.leader()
        return next(member for member in self.members.values() if member is not leader)

    # --- The network -------------------------------------------------------------------------------------------

    def isolate(self, member: MemberServer) -> None:
        """Partition `member` from all others."""
        self.isolated.add(member.replica.node.id)

    def heal(self) -> None:
        """Remove all partitions."""
        self.isolated.clear()

    def deliver(self, sender: int, message: Message) -> None:
        target = self.by_id(message.to)
        origin = self.by_id(sender)
        if target is None or self.isolated & {sender, message.to}:
            if origin is not None:
                if message.type is MessageType.PROPOSAL:
                    origin.replica.peer_messages.return_proposal(message)
                origin.replica.peer_messages.report_unreachable(message.to)
        elif self.should_deliver(message):
            target.replica.peer_messages.receive(message)

    def send_snapshot(self, message: Message, source: SnapshotSource) -> None:
        self._nursery.start_soon(self._transfer_snapshot, message, source)

    async def _transfer_snapshot(self, message: Message, source: SnapshotSource) -> None:
        target, origin, ok = self.by_id(message.to), self.by_id(message.sender), False
        path = self._directory / f"{message.to:x}-{id(source):x}.db"
        try:
            with path.open("wb") as file:
                async for chunk in source.chunks():
                    file.write(chunk)
            if target is not None and not self.isolated & {message.to, message.sender}:
                await target.snapshots.receiver.receive(message, path)
                self.snapshots_sent += 1
                ok = True
        except DualmodeError:
            ok = False
        finally:
            source.close()
            if origin is not None:
                origin.replica.peer_messages.report_snapshot(message.to, ok)

    # --- Consistency -------------------------------------------------------------------------------------------

    async def assert_converged(self) -> None:
        """Wait until all members have the same applied index, then assert that their data is equal."""
        await until(lambda: len({member.store.applied_index for member in self.members.values()}) == 1)
        stores = [member.store for member in self.members.values()]
        assert len({store.hash_by_revision(0) for store in stores}) == 1
        assert len({tuple(member.state.membership.members()) for member in self.members.values()}) == 1


async def outcome(reply: AwaitableReply) -> bytes | RpcError:
    """Return the response or the error that `reply` receives."""
    try:
        with trio.fail_after(20):
            return await reply.result()
    except RpcError as error:
        return error


@asynccontextmanager
async def running_group(directory: Path, **options: Any) -> AsyncIterator[Group]:
    """Run three members and yield the group once it has a leader."""
    async with trio.open_nursery() as nursery:
        group = Group(directory, nursery, **options)
        for name in NAMES:
            await group.start(name)
        await group.leader()
        yield group
        for name in list(group.members):
            await group.stop(name)
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def stable_group(directory: Path, **options: Any) -> AsyncIterator[Group]:
    """Yield three members whose election timeout is too long for a busy machine to change the leader."""
    async with trio.open_nursery() as nursery:
        group = Group(directory, nursery, fsync=False, election_seconds=60.0, **options)
        members = [await group.start(name) for name in NAMES]
        await until(lambda: all(len(member.replica.conf_state.voters) == 3 for member in members))
        members[0].replica.node.campaign()
        await group.leader()
        yield group
        nursery.cancel_scope.cancel()
