"""Does: several members that are one cluster, for tests of what happens when some of them fail.

    with dualmode.Cluster() as cluster, cluster.client() as etcd:
        cluster.leader.kill()
        etcd.put("hello", "world")

Members reach each other through relays of this program, so that one of them can be cut off (`relays.py`).
"""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, Unpack

from dualmode import limits
from dualmode.client.public.asynchronous import AsyncClient
from dualmode.client.public.synchronous import Client
from dualmode.client.status import CallError as EtcdError
from dualmode.embed import monitoring
from dualmode.embed.member import Member, wait_until
from dualmode.embed.options import MemberOptions
from dualmode.embed.plan import Plan
from dualmode.embed.ports import Port
from dualmode.embed.relays import Relays
from dualmode.embed.tls import PEERS, scheme_of
from dualmode.errors import PERMISSION_DENIED, USER_EMPTY, StartError

#: A member of a cluster that does not say how it is within this is passed over.
EMBED_ANSWER_SECONDS: Final = 1.0
#: What each member has of its own. Their data is temporary, since it names the ports of this run.
_CHOSEN: Final = frozenset(
    {"name", "data_dir", "wal_dir", "initial_cluster", "listen_peer_urls", "initial_advertise_peer_urls"}
)
#: What several members cannot share either.
_OF_ONE: Final = frozenset({"listen_client_urls", "advertise_client_urls", "config_file"})


class Cluster:
    """`size` members on free ports, with temporary data. The keyword arguments are options of every one.

    As a context manager it serves when the block begins: its member list then names exactly these members.
    """

    def __init__(self, size: int = 3, **options: Unpack[MemberOptions]) -> None:
        """Raises TypeError for an option that there is not, or that the cluster chooses, ValueError for a size below 1.
        Nothing is started yet."""
        if size < 1:
            raise ValueError(f"a cluster has at least one member, not {size}")
        if own := (_CHOSEN | _OF_ONE if size > 1 else _CHOSEN).intersection(options):
            raise TypeError(f"a cluster chooses for its members itself: {', '.join(sorted(own))}")
        self.members: list[Member] = []
        self._signs_itself = bool(options.get("auto_tls") and not options.get("cert_file"))
        self._relays = Relays(lambda: {member.name: member.pid for member in self.members})
        names = [f"m{number}" for number in range(1, size + 1)]
        scheme = scheme_of(options, PEERS)
        listening = {name: Port() for name in names}
        advertised = {name: self._relays.open(name, port.number, scheme) for name, port in listening.items()}
        for name in names:
            chosen: Any = {
                **options,
                "name": name,
                "listen_peer_urls": listening[name].url(scheme),
                "initial_advertise_peer_urls": advertised[name],
                "initial_cluster": advertised,
            }
            self.members.append(Member._of(Plan(chosen, [listening[name]])))
            self.members[-1]._hindrance = partial(self._hindrance_of, self.members[-1])

    def __repr__(self) -> str:
        running = sum(member.is_running for member in self.members)
        return f"<dualmode.Cluster of {len(self.members)} members, {running} running>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a cluster belongs to the process that made it: give others its endpoints")

    def start(self, timeout: float = limits.EMBED_START_SECONDS) -> Cluster:
        """Starts all that do not run, and returns when the cluster serves. Who is frozen or cut off stays so, and is
        not waited for. Raises StartError."""
        for member in self.members:
            if not member.is_running:
                member.launch()
        wanted = [member for member in self.members if not self._kept_away(member)]
        if 2 * len(wanted) <= len(self.members):
            raise StartError(f"the cluster has no majority: {self._lost_majority()}")
        self._wait_started(wanted, timeout)
        for member in wanted:
            self._wait_joined(member, timeout)
        for member in wanted:
            if not member.is_running:
                raise StartError(f"member {member.name!r} has ended:\n{member.log()}")
        return self

    def _wait_started(self, members: list[Member], timeout: float) -> None:
        """Until each serves. Raises StartError, also as soon as one has ended: the others may wait for it."""

        def is_settled() -> bool:
            states = [member._serves_within(0) for member in members]
            return False in states or None not in states

        with suppress(TimeoutError):
            wait_until(is_settled, timeout, "started")
        late = [member for member in members if not member._serves_within(0)]
        for member in sorted(late, key=lambda member: member.is_running):  # who has ended knows why
            member._give_up(f"did not serve within {timeout:g} s")

    def _wait_joined(self, member: Member, timeout: float) -> None:
        """Until it names all members, or has ended. Raises StartError, at once where no waiting helps."""
        found: list[str] = []

        def is_settled() -> bool:
            if member.is_running:
                found[:] = _names_known_to(member, etcd) or names
            return not member.is_running or found == names or len(found) != len(names)

        names = sorted(one.name for one in self.members)
        try:
            with _client_of(member) as etcd:
                wait_until(is_settled, timeout, f"member {member.name!r} did not name all others")
        except TimeoutError as error:
            raise StartError(f"the cluster did not come together: {error}") from None
        if found != names and member.is_running:
            raise StartError(f"somebody was added or removed, the members are now: {', '.join(found)}")

    def _kept_away(self, member: Member) -> str:
        """By this program: how, or empty."""
        if member._is_frozen:
            return "is frozen"
        return "is cut off" if len(self.members) > 1 and self._relays.is_cut_off(member.name) else ""

    def _lost_majority(self) -> str:
        """Who is missing where the others are too few to elect anybody; empty where they are enough."""
        states = {one.name: self._kept_away(one) if one.is_running else "does not run" for one in self.members}
        missing = [f"{name} {state}" for name, state in states.items() if state]
        return ", ".join(missing) if 2 * len(missing) >= len(self.members) else ""

    def _hindrance_of(self, member: Member) -> str:
        """Why one that is started cannot serve; empty where it can."""
        state = self._kept_away(member)
        return f"it {state}" if state else self._lost_majority()

    def close(self) -> None:
        """Ends all members; their data goes."""
        for member in self.members:
            member.close()
        self._relays.close()

    def __enter__(self) -> Cluster:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def leader(self) -> Member:
        """Who leads now; waits for an election that is under way. Raises TimeoutError when nobody is elected."""
        found: list[Member] = []

        def look() -> bool:
            found.extend(filter(_leads, self.members))
            return bool(found)

        wait_until(look, limits.EMBED_START_SECONDS, "no leader was elected", self._lost_majority)
        return found[0]

    @property
    def followers(self) -> list[Member]:
        """The members that run and do not lead."""
        leader = self.leader
        return [member for member in self.members if member is not leader and member.is_running]

    def cut_off(self, member: Member) -> None:
        """It hears nothing of the other members, nor they of it; clients still reach it. Raises ValueError for a member
        that the cluster has not made: nothing of it goes through here."""
        if member not in self.members:
            raise ValueError(f"{member} is none of {self}")
        self._relays.cut_off(member.name)

    def heal(self) -> None:
        """All members reach each other again."""
        self._relays.heal()

    @property
    def endpoints(self) -> list[str]:
        """Where clients are served."""
        return [member.url for member in self.members]

    def _client_files(self) -> dict[str, Any]:
        files = self.members[0]._plan.client_files
        if self._signs_itself:  # each member with a certificate of its own
            own = [Path(member._plan.client_files["ca_file"]) for member in self.members]
            files["ca_file"] = own[0].with_name("cluster.pem")
            if not files["ca_file"].exists():
                _write_whole(files["ca_file"], own)
        return files

    def client(self, **options: Any) -> Client:
        """A client of all members; the arguments are those of `Client`."""
        return Client(*self.endpoints, **{**self._client_files(), **options})

    def async_client(self, **options: Any) -> AsyncClient:
        """The same for asyncio and trio."""
        return AsyncClient(*self.endpoints, **{**self._client_files(), **options})


def _write_whole(file: Path, parts: list[Path]) -> None:
    """It appears when it is complete: clients of other threads may read it. Raises RuntimeError when a part is not
    there yet."""
    made = file.with_name(f"{file.name}.{threading.get_ident()}")
    try:
        made.write_bytes(b"".join(part.read_bytes() for part in parts))
    except FileNotFoundError:
        raise RuntimeError("the members sign their certificates when they start: start the cluster first") from None
    made.replace(file)


def _client_of(member: Member) -> Client:
    """For a look at it. The port is ours, so its certificate need not prove anything: it may be for another name."""
    return member.client(timeout=EMBED_ANSWER_SECONDS, insecure=True)


def _names_known_to(member: Member, etcd: Client) -> list[str]:
    """Of the members of its cluster, in order; none where that is told to users only, and it is in a cluster. Raises
    EtcdError as long as it is in none."""
    try:
        return sorted(one.name for one in etcd.members())
    except EtcdError as error:
        if _is_for_users(error) and monitoring.is_with_a_majority(*_how_to_ask(member)):
            return []
        raise


def _leads(member: Member) -> bool:
    """Whether it says so and a majority agrees: one that was cut off believes for a while that it leads still."""
    if member._is_frozen or not member.is_running:
        return False
    try:
        with _client_of(member) as etcd:
            status = etcd.status()
            return status.leader_id == status.member_id and bool(etcd.members())
    except EtcdError as error:
        return _is_for_users(error) and monitoring.leads(*_how_to_ask(member))


def _is_for_users(error: EtcdError) -> bool:
    """Whether a program was refused that names no user, or one by its certificate who may not ask that."""
    return error.message in (USER_EMPTY.message, PERMISSION_DENIED.message)


def _how_to_ask(member: Member) -> tuple[str, dict[str, Any], float]:
    return member.url, member._plan.client_files, EMBED_ANSWER_SECONDS
