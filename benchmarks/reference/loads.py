"""The loads of the reference deployment, for both generators. Each client has one connection and one call in flight."""

from __future__ import annotations

import contextlib
import itertools
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from benchmarks.load import go_client
from benchmarks.load.result import LoadFailedError, Result
from benchmarks.load.session import KEEP_ALIVE, READY, Script, Session, after
from benchmarks.measure import Sampler, cpu_microseconds, measure_in_turn
from benchmarks.tables import Row
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import KEYS, PREFIX, VALUE_BYTES, Deployment, key
from tests.harness.servers import Certificates, Server

OBJECT_BYTES: Final = 2048
_LEASE_TTL_SECONDS: Final = 3600
_RANDOM: Final = Random(0)
_NUMBERS: Final = itertools.count(1)
#: The call with which a client completes its connection before the measurement.
_FIRST_CALL: Final = "KV/Range", pb.RangeRequest(key=key(0), serializable=True)


def client_context(tls: Certificates) -> ssl.SSLContext:
    """Return the TLS settings of a client."""
    context = tls.client_context()
    context.set_alpn_protocols(["h2"])
    # OpenSSL's default depends on the machine's configuration. Go offers X25519, but that cannot be the only curve
    # with TLS 1.2 and a P-256 certificate, and etcd 3.5.1 uses TLS 1.2.
    context.set_ecdh_curve("prime256v1")
    return context


def _puts() -> Script:
    """Overwrite random keys."""
    yield _FIRST_CALL
    while True:
        yield READY
        yield "KV/Put", pb.PutRequest(key=key(_RANDOM.randrange(KEYS)), value=_RANDOM.randbytes(VALUE_BYTES))


def _gets() -> Script:
    """Read random keys linearizably."""
    yield _FIRST_CALL
    while True:
        yield READY
        response = yield "KV/Range", pb.RangeRequest(key=key(_RANDOM.randrange(KEYS)))
        if len(response) <= VALUE_BYTES:
            raise LoadFailedError("a Range did not return its key")


def _updates(prefix: bytes) -> Script:
    """Update an object as Kubernetes does: put it if its revision is unchanged, and otherwise read it."""
    yield _FIRST_CALL
    name, revision = prefix + b"%d" % next(_NUMBERS), 0
    while True:
        yield READY
        request = pb.TxnRequest()
        request.compare.add(key=name, target=pb.Compare.MOD, mod_revision=revision)
        request.success.add(request_put=pb.PutRequest(key=name, value=_RANDOM.randbytes(OBJECT_BYTES)))
        request.failure.add(request_range=pb.RangeRequest(key=name))
        response = pb.TxnResponse.FromString((yield "KV/Txn", request))
        if not response.succeeded:
            raise LoadFailedError("a transaction conflicted although its key has one writer")
        revision = response.header.revision


def _renewals() -> Script:
    """Renew a lease that has one key."""
    granted = yield "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=_LEASE_TTL_SECONDS)
    lease_id = pb.LeaseGrantResponse.FromString(granted).ID
    yield "KV/Put", pb.PutRequest(key=PREFIX + b"alive/%x" % lease_id, lease=lease_id)
    request = pb.LeaseKeepAliveRequest(ID=lease_id)
    while pb.LeaseKeepAliveResponse.FromString((yield KEEP_ALIVE, request)).TTL > 0:
        yield READY
    raise LoadFailedError("a lease has expired")


def _reconnect(addresses: Sequence[str], context: ssl.SSLContext, seconds: float) -> Result:
    """Repeatedly open a connection, read one key and disconnect."""
    began, count = time.monotonic(), 0
    while not count or time.monotonic() < began + seconds:
        Session([addresses[count % len(addresses)]], _gets, context=context).close()
        count += 1
    return Result(count, time.monotonic() - began)


@dataclass(frozen=True, slots=True)
class Load:
    """One row of a benchmark."""

    kind: str  #: "put", "get", "update", "renew" or "connect"
    clients: int
    at: str  #: "leader", "follower" or "all"
    watchers: int = 0  #: Additional clients, each of which watches all updates.
    per_second: float = 0.0  #: 0 means as fast as the responses arrive.

    def _members(self, deployment: Deployment) -> list[Server]:
        if self.at == "all":
            return deployment.members
        return [deployment.leader()] if self.at == "leader" else deployment.followers()[:1]

    @contextlib.contextmanager
    def connected(self, deployment: Deployment) -> Iterator[Callable[[float], Result]]:
        """Connect the Python generator, and yield a function that runs it for some seconds.

        With 0 seconds, every client does exactly one operation.
        """
        addresses, context = [member.target for member in self._members(deployment)], client_context(deployment.tls)
        if self.kind == "connect":
            yield lambda seconds: _reconnect(addresses, context, seconds)
            return
        prefix = PREFIX + b"objects/%d/" % next(_NUMBERS)  # Several sessions may share a store.
        script = {"put": _puts, "get": _gets, "update": lambda: _updates(prefix), "renew": _renewals}[self.kind]
        watch = pb.WatchCreateRequest(key=prefix, range_end=prefix[:-1] + b"0", prev_kv=True)
        with Session(addresses, script, self.clients, context=context, per_second=self.per_second) as session:
            session.watch([[watch]] * self.watchers, self.watchers)
            yield lambda seconds: session.run(after(seconds))

    def _sampler(self, deployment: Deployment, go_program: str | None, stack: contextlib.ExitStack) -> Sampler:
        if go_program is None:
            run = stack.enter_context(self.connected(deployment))
            return lambda seconds: cpu_microseconds(deployment.cpu_seconds, lambda: run(seconds))
        urls = [member.url for member in self._members(deployment)]
        flags = {"kind": self.kind, "clients": self.clients, "watchers": self.watchers, "rate": self.per_second}
        flags |= {"keys": KEYS, "size": OBJECT_BYTES if self.kind == "update" else VALUE_BYTES}

        def sample(seconds: float) -> float:
            with go_client.connected(
                go_program, urls, deployment.tls, seconds=seconds, ttl=_LEASE_TTL_SECONDS, **flags
            ) as load:
                return cpu_microseconds(deployment.cpu_seconds, load.run)

        return sample

    def measure(
        self, deployments: dict[str, Deployment], seconds: float, repetitions: int, go_program: str | None = None
    ) -> Row:
        """Return each deployment's median CPU microseconds per operation, with the Go generator if there is one."""
        with contextlib.ExitStack() as stack:
            samplers = {name: self._sampler(deployment, go_program, stack) for name, deployment in deployments.items()}
            return measure_in_turn(samplers, seconds, repetitions)
