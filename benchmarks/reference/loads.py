"""The loads of the reference benchmark. Each client has its own connection and one request in flight at most.

Every response is checked, and a run fails with `LoadFailedError` at the first wrong one.
"""

from __future__ import annotations

import contextlib
import itertools
import selectors
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from statistics import median
from typing import Any, Final

from benchmarks.h2load import LoadFailedError
from benchmarks.reference.deployment import KEYS, PREFIX, VALUE_BYTES, Deployment, key
from benchmarks.reference.grpc_go import GoLikeConnection
from benchmarks.workloads import grpc_message
from dualmode.api import etcdserverpb as pb
from tests.interop.servers import Certificates, Server

OBJECT_BYTES: Final = 2048
_TIMEOUT_SECONDS: Final = 60.0
#: After the last response, followers still apply entries, and that cost belongs to the run.
_SETTLE_SECONDS: Final = 0.03
_DICE: Final = Random(0)
_NUMBERS: Final = itertools.count(1)


def client_context(tls: Certificates) -> ssl.SSLContext:
    """Return the TLS settings of a client."""
    context = tls.client_context()
    context.set_alpn_protocols(["h2"])
    # OpenSSL's default depends on the machine's configuration. Go offers X25519, but that cannot be the only curve
    # with TLS 1.2 and a P-256 certificate, and etcd 3.5.1 uses TLS 1.2.
    context.set_ecdh_curve("prime256v1")
    return context


class Client:
    """One TLS connection. Subclasses define the operation."""

    def __init__(self, member: Server, context: ssl.SSLContext) -> None:
        host, _, port = member.target.partition(":")
        plain = socket.create_connection((host, int(port)), _TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = context.wrap_socket(plain, server_hostname=host)
        self.http = GoLikeConnection(member.target)
        self._response: bytes | None = None

    def prepare(self) -> None:
        """Do what precedes the measurement."""
        self.call_and_wait("KV/Range", pb.RangeRequest(key=key(0), serializable=True))

    def begin(self) -> None:
        """Queue the next request."""
        raise NotImplementedError

    def check(self, response: bytes) -> bool:
        """Return whether the response reports success."""
        return bool(response)

    def on_message(self, message: bytes | None) -> int:
        """Handle a response message, or the end of a call, and return how many operations it completes."""
        if message is not None:
            self._response = message
            return 0
        if self._response is None or not self.check(self._response):
            raise LoadFailedError(f"{type(self).__name__}: the request failed (response: {self._response!r})")
        self._response = None
        return 1

    def flush(self) -> None:
        """Send what is queued."""
        if self.http.output:
            self.socket.sendall(self.http.output)
            self.http.output.clear()

    def read(self) -> list[bytes | None]:
        """Return the messages that have arrived, waiting for data only if the socket is blocking."""
        data = self.socket.recv(1 << 16)
        if not data:
            raise LoadFailedError("the server closed the connection")
        while self.socket.pending():
            data += self.socket.recv(1 << 16)
        return [message for _, message in self.http.messages(data)]

    def call_and_wait(self, method: str, request: Any, is_streaming: bool = False) -> bytes:
        """Make a call and return its first response."""
        self.stream = self.http.call(method, request, is_streaming)
        messages: list[bytes | None] = []
        while not (messages if is_streaming else None in messages):
            self.flush()
            messages += self.read()
        self.flush()
        if messages[0] is None:
            raise LoadFailedError(f"{method} failed")
        return messages[0]


class Putter(Client):
    """Overwrites random keys."""

    def begin(self) -> None:
        self.http.call("KV/Put", pb.PutRequest(key=key(_DICE.randrange(KEYS)), value=_DICE.randbytes(VALUE_BYTES)))


class Reader(Client):
    """Reads random keys linearizably."""

    def begin(self) -> None:
        self.http.call("KV/Range", pb.RangeRequest(key=key(_DICE.randrange(KEYS))))

    def check(self, response: bytes) -> bool:
        return len(response) > VALUE_BYTES


class Updater(Client):
    """Updates an object as Kubernetes does: put it if its revision is unchanged, and otherwise read it."""

    def prepare(self) -> None:
        super().prepare()
        self._key, self._revision = PREFIX + b"objects/%d" % next(_NUMBERS), 0

    def begin(self) -> None:
        request = pb.TxnRequest()
        request.compare.add(key=self._key, target=pb.Compare.MOD, mod_revision=self._revision)
        request.success.add(request_put=pb.PutRequest(key=self._key, value=_DICE.randbytes(OBJECT_BYTES)))
        request.failure.add(request_range=pb.RangeRequest(key=self._key))
        self.http.call("KV/Txn", request)

    def check(self, response: bytes) -> bool:
        decoded = pb.TxnResponse.FromString(response)
        self._revision = decoded.header.revision
        return decoded.succeeded


class Renewer(Client):
    """Renews a lease that has one key."""

    def prepare(self) -> None:
        lease_id = pb.LeaseGrantResponse.FromString(
            self.call_and_wait("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=3600))
        ).ID
        self.call_and_wait("KV/Put", pb.PutRequest(key=PREFIX + b"alive/%x" % lease_id, lease=lease_id))
        request = pb.LeaseKeepAliveRequest(ID=lease_id)
        self.call_and_wait("Lease/LeaseKeepAlive", request, is_streaming=True)
        self._request = grpc_message(request)

    def begin(self) -> None:
        self.http.send(self.stream, self._request)

    def on_message(self, message: bytes | None) -> int:
        if message is None or pb.LeaseKeepAliveResponse.FromString(message).TTL <= 0:
            raise LoadFailedError("a keep-alive failed")
        return 1


class Watcher(Client):
    """Watches the objects of all `Updater`s, with previous values. Its operations are events."""

    def prepare(self) -> None:
        watch = pb.WatchCreateRequest(key=PREFIX + b"objects/", range_end=PREFIX + b"objects0", prev_kv=True)
        self.call_and_wait("Watch/Watch", pb.WatchRequest(create_request=watch), is_streaming=True)

    def on_message(self, message: bytes | None) -> int:
        if message is None:
            raise LoadFailedError("a watch ended")
        return len(pb.WatchResponse.FromString(message).events)


class Session:
    """The connected clients of one load against one cluster."""

    def __init__(self, clients: Sequence[Client], watchers: Sequence[Client], per_second: float) -> None:
        self._clients = clients
        self._watchers = watchers
        self._per_second = per_second
        self._selector = selectors.DefaultSelector()
        for client in (*clients, *watchers):
            client.prepare()
            self._selector.register(client.socket, selectors.EVENT_READ, client)

    def run(self, seconds: float) -> int:
        """Start operations for `seconds`, wait until all are complete and watched, and return their number.

        With 0 seconds, every client does exactly one operation.
        """
        idle, began = list(self._clients), time.monotonic()
        started = events = 0
        while True:
            elapsed = time.monotonic() - began
            is_starting = elapsed < seconds or not started
            while idle and is_starting and (not self._per_second or started <= elapsed * self._per_second):
                client = idle.pop(0)
                client.begin()
                client.flush()
                started += 1
            if not is_starting and len(idle) == len(self._clients) and events == started * len(self._watchers):
                return started
            if elapsed > seconds + _TIMEOUT_SECONDS:
                raise LoadFailedError(f"{len(self._clients) - len(idle)} requests or some watch events are missing")
            is_paced = self._per_second and idle and is_starting
            for ready, _ in self._selector.select(max(started / self._per_second - elapsed, 0) if is_paced else 1.0):
                client = ready.data
                done = sum(map(client.on_message, client.read()))
                if isinstance(client, Watcher):
                    events += done
                elif done:
                    idle.append(client)
                client.flush()

    def close(self) -> None:
        """Close the selector. The connections belong to the caller."""
        self._selector.close()


@dataclass(frozen=True, slots=True)
class Load:
    """One row of the benchmark."""

    name: str
    kind: type[Client] | None  #: None opens a connection, reads one key and disconnects
    clients: int
    at: str  #: "leader", "follower" or "all"
    watchers: int = 0
    per_second: float = 0.0  #: 0 means as fast as the responses arrive

    @contextlib.contextmanager
    def connected(self, deployment: Deployment) -> Iterator[Callable[[float], int]]:
        """Connect the clients and yield a function that behaves like `Session.run`."""
        choices = {"leader": lambda: [deployment.leader()], "follower": lambda: deployment.followers()[:1]}
        members = choices.get(self.at, lambda: deployment.members)()
        context = client_context(deployment.tls)
        if self.kind is None:
            yield lambda seconds: _reconnect(members, context, seconds)
            return
        with contextlib.ExitStack() as stack:

            def connect(kind: type[Client], count: int) -> list[Client]:
                made = [kind(members[number % len(members)], context) for number in range(count)]
                for client in made:
                    stack.callback(client.socket.close)
                return made

            session = Session(connect(self.kind, self.clients), connect(Watcher, self.watchers), self.per_second)
            stack.callback(session.close)
            yield session.run


def _reconnect(members: Sequence[Server], context: ssl.SSLContext, seconds: float) -> int:
    deadline, count = time.monotonic() + seconds, 0
    while not count or time.monotonic() < deadline:
        client = Client(members[count % len(members)], context)
        with client.socket:
            client.prepare()
        count += 1
    return count


def measure_in_turn(load: Load, clusters: dict[str, Deployment], seconds: float, repetitions: int) -> dict[str, float]:
    """Run the clusters in turn, in a rotating order, so that changes in the machine's speed affect all of them."""
    names = list(clusters)
    samples: dict[str, list[float]] = {name: [] for name in names}
    with contextlib.ExitStack() as stack:
        runs = {name: stack.enter_context(load.connected(cluster)) for name, cluster in clusters.items()}
        for run in runs.values():
            run(seconds / 5)  # warm-up
        for _ in range(repetitions):
            for name in names:
                before = clusters[name].cpu_seconds()
                operations = runs[name](seconds)
                time.sleep(_SETTLE_SECONDS)
                samples[name].append((clusters[name].cpu_seconds() - before) / operations * 1e6)
            names.append(names.pop(0))
    return {name: median(found) for name, found in samples.items()}


LOADS: Final = (
    Load("Put at the leader, 1 client", Putter, 1, "leader"),
    Load("Put at the leader, 100 clients", Putter, 100, "leader"),
    Load("Put at a follower, 1 client", Putter, 1, "follower"),
    Load("Put at a follower, 100 clients", Putter, 100, "follower"),
    Load("Linearizable Range at a follower, 1 client", Reader, 1, "follower"),
    Load("Linearizable Range at a follower, 100 clients", Reader, 100, "follower"),
    Load("Kubernetes-style Txn at 200/s, 3 watchers", Updater, 3, "all", watchers=3, per_second=200),
    Load("Kubernetes-style Txn, 30 clients, 90 watchers", Updater, 30, "all", watchers=90),
    Load("Keep-alive at the leader, 100 clients", Renewer, 100, "leader"),
    Load("Keep-alive at a follower, 100 clients", Renewer, 100, "follower"),
    Load("New TLS connection", None, 1, "all"),
)
