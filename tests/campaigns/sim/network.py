"""The simulated network, on which messages may be delayed, lost, duplicated or reordered.

Messages travel in etcd's wire format, so members share no objects. A link can be cut in one direction. Messages to a
member that is down are lost, and those that it sent before it went down still arrive.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.datadir import prepare_snapshot_dir
from dualmode.errors import DualmodeError, PeerError, RpcError
from dualmode.peer.codec import decode_message, encode_message
from dualmode.peer.interface import KvHash, MemberIdentity
from dualmode.peer.member import Member
from dualmode.peer.member_state import MemberState
from dualmode.peer.space_report import SpaceReport
from dualmode.peer.transport import PEER_HEARTBEAT_SECONDS
from dualmode.raft import Message, MessageType
from dualmode.runtime.task_owner import TaskOwner
from tests.campaigns.sim.confirmations import Confirmations
from tests.campaigns.sim.loop import Clock
from tests.campaigns.sim.trace import Trace
from tests.storage.archives import unpack

if TYPE_CHECKING:
    from tests.campaigns.sim.node import MemberProcess

#: Delivery times are rounded up to this, so that the loop handles several deliveries at once.
_RESOLUTION_SECONDS = 0.0005


class Network:
    """The links between all members. `processes` holds the running members by ID."""

    def __init__(
        self,
        clock: Clock,
        rng: random.Random,
        trace: Trace,
        on_sent: Callable[[Message], None],
        on_moment: Callable[[str, int], None],
    ) -> None:
        self._clock = clock
        self._rng = rng
        self.trace = trace
        self.on_sent = on_sent
        #: Called with one of `moments.MOMENTS` and the ID of the member that has reached it.
        self.on_moment = on_moment
        self.processes: dict[int, MemberProcess] = {}
        #: The members that behave as etcd does.
        self.etcd_ids: set[int] = set()
        self.loss = self.duplication = self.reordering = 0.0
        self.delay_seconds = 0.001
        #: The share of messages that take 50 times as long.
        self.long_delays = 0.005
        #: The number of faults that have cut each link.
        self._cut: Counter[tuple[int, int]] = Counter()
        self._healed_at: dict[tuple[int, int], float] = {}
        self._last: dict[tuple[int, int], float] = {}
        self._stalled_until: dict[tuple[int, int], float] = {}
        self.confirmations = Confirmations()
        #: The time by which everything that was sent so far has arrived.
        self.busy_until = 0.0

    # --- Link state ---------------------------------------------------------------------------------------------

    def cut(self, sender: int, to: int) -> None:
        """Drop all messages from `sender` to `to`."""
        self._cut[sender, to] += 1

    def stall(self, sender: int, to: int, seconds: float) -> None:
        """Delay messages from `sender` to `to` until `seconds` have passed, as TCP does during a short partition."""
        self._stalled_until[sender, to] = trio.current_time() + seconds

    def restore(self, sender: int, to: int) -> None:
        """Undo one `cut`. The link stays down while another fault has cut it too."""
        if self._cut[sender, to] > 1:
            self._cut[sender, to] -= 1
        elif (sender, to) in self._cut:
            del self._cut[sender, to]
            self._healed_at[sender, to] = trio.current_time()

    def report_down(self, observer: int, member_id: int) -> None:
        """Let `observer` find, after a network delay, that `member_id` has closed its streams and refuses dials."""
        process = self.processes.get(observer)

        def report() -> None:
            if process is not None and process.is_alive:
                self.trace.note("refused", f"{observer & 0xFFFF:04x}>{member_id & 0xFFFF:04x}")
                process.receiver.report_down(member_id)

        # The end of a stream follows the messages on it, and the redial takes a round trip.
        closed_at = max(trio.current_time() + self.delay(), self._last.get((member_id, observer), 0.0))
        self._arrive_at(closed_at + 2 * self.delay(), report)

    def process_exited(self, member_id: int) -> None:
        """Close the sockets of a member whose machine is still up."""
        for observer in self.processes:
            if observer != member_id and (member_id, observer) not in self._cut:
                self.report_down(observer, member_id)

    def heal(self) -> None:
        """Repair all links."""
        for link in self._cut:
            self._healed_at[link] = trio.current_time()
        self._cut.clear()
        self._stalled_until.clear()

    def connected_since(self, one: int, other: int) -> float | None:
        """Return the time since which two members have been connected in both directions, or None."""
        links = ((one, other), (other, one))
        if one not in self.processes or other not in self.processes or any(link in self._cut for link in links):
            return None
        healed = max(self._healed_at.get(link, 0.0) for link in links)
        return max(healed, self.processes[one].began_at, self.processes[other].began_at)

    def reaches(self, sender: int, to: int) -> bool:
        """Return whether a message sent now would be delivered."""
        return to in self.processes and (sender, to) not in self._cut

    def delay(self) -> float:
        """Return a random message delay, which is usually short and occasionally long."""
        rng = self._rng
        seconds = self.delay_seconds * (0.5 + rng.expovariate(1.0))
        seconds *= 50 if rng.random() < self.long_delays else 1
        self.busy_until = max(self.busy_until, trio.current_time() + seconds)
        return seconds

    # --- Delivery -----------------------------------------------------------------------------------------------

    def later(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule `action` after `seconds`."""
        self.at(trio.current_time() + seconds, action)

    def at(self, due: float, action: Callable[[], None]) -> None:
        """Schedule `action` at the time `due`."""
        self._clock.at((int(due / _RESOLUTION_SECONDS) + 1) * _RESOLUTION_SECONDS, action)

    def _arrive_at(self, due: float, action: Callable[[], None]) -> None:
        self.busy_until = max(self.busy_until, due)
        self.at(due, action)

    def send(self, process: MemberProcess, message: Message) -> None:
        """Send a Raft message from one member to another."""
        if not process.is_alive:
            return
        rng, link = self._rng, (process.node.member_id, message.to)
        if message.sender == process.node.member_id:  # A forwarded request names its origin, which may be down.
            self.on_sent(message)
        if link in self._cut or rng.random() < self.loss:
            self.trace.note("lost", f"{message.type.name} {_describe(message)}")
            if rng.random() < 0.3:
                if message.type is MessageType.PROPOSAL:
                    process.receiver.return_proposal(message)
                process.receiver.report_unreachable(message.to)
            return
        body = encode_message(message)
        # A duplicated proposal would be applied twice. Neither etcd's transport nor dualmode's duplicates messages, so
        # that would not be a real bug.
        may_duplicate = message.type is not MessageType.PROPOSAL
        for _ in range(2 if may_duplicate and rng.random() < self.duplication else 1):
            due = max(trio.current_time(), self._stalled_until.get(link, 0.0)) + self.delay()
            if rng.random() >= self.reordering:
                due = self._last[link] = max(due, self._last.get(link, 0.0))
            self._arrive_at(due, partial(self._deliver, link, body, trio.current_time()))

    def _deliver(self, link: tuple[int, int], body: bytes, sent_at: float) -> None:
        sender, to = link
        if not self.reaches(sender, to):
            return
        process = self.processes[to]
        if process.receiver.is_removed(sender):
            self.later(self.delay(), lambda: self._report_removal(to, sender))
            return
        message = decode_message(body)
        self.confirmations.record(message, sent_at)
        self.trace.note("deliver", f"{message.type.name} {_describe(message)}")
        process.transport.add_unknown_sender(sender)
        process.read(lambda: process.receiver.receive(message))

    def _report_removal(self, sender: int, to: int) -> None:
        if self.reaches(sender, to):
            self.processes[to].receiver.on_removed()


def _describe(message: Message) -> str:
    ends = f"{message.sender & 0xFFFF:04x}>{message.to & 0xFFFF:04x}"
    return f"{ends} term {message.term} index {message.index} {len(message.entries)}"


class _Link:
    """The part of `RemotePeer` that a member reads."""

    def __init__(self, network: Network, own_id: int, member_id: int) -> None:
        self._network = network
        self._ends = own_id, member_id

    @property
    def active_since(self) -> float | None:
        """See peer.remote_peer.RemotePeer."""
        return self._network.connected_since(*self._ends)


class SimulatedTransport:
    """A `PeerTransport` on the simulated network."""

    def __init__(
        self,
        network: Network,
        process: MemberProcess,
        identity: MemberIdentity,
        snapshot_dir: Path,
    ) -> None:
        self.identity = identity
        self.receiver: Any = None
        self._network = network
        self._process = process
        self._snapshot_dir = snapshot_dir
        #: A store's own files arrive on the simulated disk, so that crashes can interrupt each step.
        self._image_dir = prepare_snapshot_dir(process.node.disk.directory / "member")
        self._received = count()
        self.peers: dict[int, _Link] = {}
        self._tasks = TaskOwner()
        #: When a report was last sent to each peer, and each peer's last report with the time at which it was sent.
        self._reported_at: dict[int, float] = {}
        self.spaces: dict[int, tuple[float, SpaceReport]] = {}

    def add_peer(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """See PeerTransport."""
        if member_id != self.identity.member_id and member_id not in self.peers:
            self.peers[member_id] = _Link(self._network, self.identity.member_id, member_id)

    def add_unknown_sender(self, member_id: int) -> None:
        """Add a sender that the log has not announced yet, like `PeerTransport.add_remote`."""
        self.add_peer(member_id, ())

    def remove_peer(self, member_id: int) -> None:
        """See PeerTransport."""
        self.peers.pop(member_id, None)

    def set_peers(self, members: Iterable[tuple[int, Sequence[str]]]) -> None:
        """See PeerTransport."""
        self.peers = {}
        for member_id, urls in members:
            self.add_peer(member_id, urls)

    def active_since(self, member_id: int) -> float | None:
        """See PeerTransport."""
        own_id = self.identity.member_id
        return None if member_id == own_id else self._network.connected_since(own_id, member_id)

    def caller_fields(self, member_id: int) -> dict[str, str]:
        """See PeerTransport."""
        return {}

    def server_version(self, member_id: int) -> str | None:
        """See PeerTransport."""
        return self.identity.server_version

    def runs_dualmode(self, member_id: int) -> bool:
        """See PeerTransport."""
        return member_id not in self._network.etcd_ids

    def report_space(self, report: SpaceReport, is_urgent: bool) -> None:
        """See PeerTransport. A report also goes out on each new connection, and with each link heartbeat."""
        network, own_id, now = self._network, self.identity.member_id, trio.current_time()
        for peer in self.peers:
            since, reported_at = self.active_since(peer), self._reported_at.get(peer, -math.inf)
            if since is None or not network.etcd_ids.isdisjoint((own_id, peer)):
                continue
            if is_urgent or reported_at <= max(since, now - PEER_HEARTBEAT_SECONDS):
                self._reported_at[peer] = now
                spaces = network.processes[peer].transport.spaces
                network.later(network.delay_seconds, partial(spaces.update, {own_id: (now, report)}))

    def space_of(self, member_id: int) -> SpaceReport | None:
        """See PeerTransport."""
        since, (sent_at, report) = self.active_since(member_id), self.spaces.get(member_id, (0.0, None))
        return report if since is not None and since <= sent_at else None

    def send(self, messages: Sequence[Message]) -> None:
        """See PeerTransport."""
        for message in messages:
            if message.to in self.peers:
                self._network.send(self._process, message)

    async def run(self, receiver: Any, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """See PeerTransport."""
        self.receiver = receiver
        async with trio.open_nursery() as nursery:
            await nursery.start(self._tasks.run, nursery)
            task_status.started()

    def start_soon(self, function: Callable[..., Any], *args: Any) -> bool:
        """See PeerTransport."""
        return self._tasks.start(function, *args)

    # --- Snapshots ----------------------------------------------------------------------------------------------

    async def state_of(self, member_id: int) -> MemberState | None:
        """See PeerTransport."""
        network, own_id = self._network, self.identity.member_id
        await trio.sleep(network.delay())
        if not network.reaches(own_id, member_id) or {own_id, member_id} & set(network.etcd_ids):
            return None
        return network.processes[member_id].peer_service.state()

    def send_snapshot(self, message: Message, source: Any) -> None:
        """See PeerTransport."""
        self._network.on_sent(message)
        if not self.start_soon(self._send_snapshot, message, source):
            source.close()

    async def _send_snapshot(self, message: Message, source: Any) -> None:
        is_accepted = False
        try:
            chunks = [chunk async for chunk in source.chunks()]
            is_accepted = await self._transfer(message, b"".join(chunks), source)
            if is_accepted:
                source.note_delivery()
        except OSError as error:
            self._network.trace.note("snapshot given up", error.strerror or "")
        finally:
            source.close()
            if self._process.is_alive:
                if not is_accepted:
                    self.receiver.report_unreachable(message.to)
                self.receiver.report_snapshot(message.to, is_accepted)

    async def _transfer(self, message: Message, database: bytes, source: Any) -> bool:
        network, body = self._network, encode_message(message)
        await trio.sleep(network.delay() + len(database) / 10_000_000)
        if message.to not in self.peers or not network.reaches(message.sender, message.to):
            return False
        receiving, done = network.processes[message.to], trio.Event()
        outcome: list[bool] = []

        async def receive() -> None:
            outcome.append(
                await receiving.transport.receive_snapshot(decode_message(body), database, source.is_store_files)
            )
            done.set()

        if not receiving.transport.start_soon(receive):
            return False
        with trio.move_on_after(20):
            await done.wait()
        await trio.sleep(network.delay())
        if outcome == [False]:
            source.note_refusal()
        return outcome == [True] and network.reaches(message.to, message.sender)

    async def receive_snapshot(self, message: Message, database: bytes, is_store_files: bool) -> bool:
        """Receive a snapshot that `send_snapshot` has sent."""
        assert message.snapshot is not None
        kind = "the store's files" if is_store_files else "a database"
        self._network.trace.note("snapshot", f"{_describe(message)} at {message.snapshot.metadata.index} with {kind}")
        self._network.on_moment("snapshot received", message.to)
        self.add_unknown_sender(message.sender)
        path = (self._image_dir if is_store_files else self._snapshot_dir) / f"{next(self._received)}.snap.db"
        try:
            (unpack if is_store_files else Path.write_bytes)(path, database)
            await self.receiver.receive_snapshot(message, path)
        except (DualmodeError, OSError) as error:
            self._network.trace.note("snapshot refused", str(error))
            return False
        return True


class SimulatedPeerClient:
    """A `PeerClient` on the simulated network."""

    def __init__(self, network: Network, own_id: int) -> None:
        self._network = network
        self._own_id = own_id

    async def close(self) -> None:
        """See PeerClient."""

    async def members(self, url: str) -> tuple[int, list[Member]]:
        """See PeerClient."""
        process = self._find(url)
        members: list[Member] = await self._request(url, lambda peer_service: _immediately(peer_service.members()))
        return process.member.opened.cluster_id, members

    async def version(self, url: str) -> dict[str, str]:
        """See PeerClient."""
        versions: dict[str, str] = await self._request(url, lambda peer_service: _immediately(peer_service.versions()))
        return versions

    async def is_downgrade_enabled(self, url: str) -> bool:
        """See PeerClient."""
        return bool(await self._request(url, lambda peer_service: _immediately(peer_service.is_downgrade_enabled())))

    async def keep_alive(self, url: str, lane: Any) -> None:
        """See PeerClient."""
        lease_ids = lane.lease_ids

        async def renew(peer_service: Any) -> Any:
            return peer_service.renew_immediately(lease_ids) or await peer_service.keep_alive(lease_ids)

        lane.complete(await self._request(url, renew))

    async def time_to_live(self, url: str, lease_id: int, with_keys: bool) -> pb.LeaseTimeToLiveResponse:
        """See PeerClient."""
        forwarded_errors = (errors.LEASE_NOT_FOUND,)
        response = await self._request(
            url, lambda peer_service: peer_service.time_to_live(lease_id, with_keys), forwarded_errors
        )
        return pb.LeaseTimeToLiveResponse.FromString(response)

    async def hash_kv(self, url: str, revision: int, cluster_id: int, caller: object, extra_seconds: float) -> KvHash:
        """See PeerClient."""
        forwarded_errors = (errors.COMPACTED, errors.FUTURE_REVISION)
        response: KvHash = await self._request(
            url, lambda peer_service: peer_service.hash_kv(revision), forwarded_errors
        )
        return response

    async def digest(self, url: str, revision: int, cluster_id: int, caller: object, extra_seconds: float) -> Any:
        """See PeerClient."""
        forwarded_errors = (errors.COMPACTED, errors.FUTURE_REVISION)
        return await self._request(url, lambda peer_service: peer_service.digest(revision), forwarded_errors)

    async def state(self, url: str) -> MemberState:
        """See PeerClient."""
        state: MemberState = await self._request(url, lambda peer_service: _immediately(peer_service.state()))
        return state

    async def promote(self, url: str, member_id: int, token: str | None = None) -> list[Member]:
        """See PeerClient."""
        forwarded_errors = (errors.MEMBER_NOT_FOUND, errors.MEMBER_NOT_LEARNER, errors.LEARNER_NOT_READY)
        members: list[Member] = await self._request(
            url, lambda peer_service: peer_service.promote(member_id), forwarded_errors
        )
        return members

    async def promote_as_client(self, url: str, member_id: int, token: str | None) -> list[Member]:
        """See PeerClient. Only etcd releases that the simulation does not imitate need this route."""
        raise PeerError(f"{url}: the member is unreachable")

    def _find(self, url: str) -> MemberProcess:
        for process in self._network.processes.values():
            if process.node.peer_url == url and self._network.reaches(self._own_id, process.node.member_id):
                return process
        raise PeerError(f"{url}: the member is unreachable")

    async def _request(
        self, url: str, call: Callable[[Any], Awaitable[Any]], forwarded_errors: tuple[RpcError, ...] = ()
    ) -> Any:
        await trio.sleep(self._network.delay())
        process = self._find(url)
        try:
            with trio.fail_after(5):
                response = await call(process.peer_service)
                await trio.sleep(self._network.delay())
        except trio.TooSlowError:
            raise PeerError(f"{url}: timed out") from None
        except RpcError as error:
            if error in forwarded_errors:
                raise
            raise PeerError(f"{url}: {error}") from None
        if not process.is_alive or not self._network.reaches(process.node.member_id, self._own_id):
            raise PeerError(f"{url}: the connection is lost")
        return response


async def _immediately(response: Any) -> Any:
    return response
