"""The writer of the fault tests: a seeded gRPC client that records its operations in a ledger.

A mix gives the relative frequency of each operation, by the name of its method in `Writer`.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import grpc

from tests.harness.grpc_client import Client
from tests.harness.ledger import Ledger
from tests.harness.servers import Certificates
from tests.harness.waiting import eventually

#: The range of all keys that writers use.
PREFIX: Final = b"writes/"
PREFIX_END: Final = b"writes0"

Mix = Mapping[str, float]
#: Every write puts a key of its own.
NEW_KEYS: Final[Mix] = {"create": 1}
#: Transactions that a crash must not split, with new keys, their deletion, and leases.
PAIRS_AND_NEW_KEYS: Final[Mix] = {"put_pair": 60, "create": 30, "delete_created": 8, "grant_lease": 2}
#: Overwrites, reads and compactions of a few hundred keys, with leases.
KEY_CHURN: Final[Mix] = {
    "overwrite": 50,
    "delete_any": 8,
    "compare_and_put": 15,
    "grant_lease": 2.4,
    "revoke_lease": 1.6,
    "overwrite_with_lease": 8,
    "read": 14,
    "compact": 0.3,
}

#: The codes of calls that are normal during a leader change, and may or may not have been applied.
_TRANSIENT_CODES: Final = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNKNOWN)
_VALUES: Final = (b"", b"x", b"x" * 100, b"x" * 4000)
_CHURNED_KEYS: Final = 300
_LEASE_TTL_SECONDS: Final = 100_000
#: The pause after every address has failed, which avoids spinning on errors.
_RETRY_SECONDS: Final = 0.02


def check_server(ledger: Ledger, client: Client) -> Any:
    """Check the keys, revision and leases of a server while no writer runs, and return the stored keys."""
    response = client.Range(key=PREFIX, range_end=PREFIX_END)
    ledger.check(response.kvs, response.header.revision)
    ledger.check_leases({lease.ID for lease in client.LeaseLeases().leases})
    return response.kvs


class Writer:
    """A sequence of random operations on keys that no other writer of the ledger uses."""

    def __init__(self, ledger: Ledger, mix: Mix, seed: int) -> None:
        self.ledger = ledger
        self.succeeded = 0
        #: The number of failed operations, by status code and message.
        self.errors: Counter[tuple[grpc.StatusCode, str]] = Counter()
        self._mix = mix
        self._random = random.Random(seed)
        self._prefix = PREFIX + b"%d/" % seed
        self._numbers = itertools.count(1)
        self._created: list[bytes] = []
        self._leases: list[int] = []
        self._compacted_revision = 0

    def step(self, client: Client) -> grpc.RpcError | None:
        """Run one operation, and return its error if it failed."""
        [operation] = self._random.choices(list(self._mix), list(self._mix.values()))
        try:
            getattr(self, operation)(client)
        except grpc.RpcError as error:
            self.errors[error.code(), error.details()] += 1
            return error
        self.succeeded += 1
        return None

    def run(self, targets: Sequence[str], count: int) -> None:
        """Run `count` operations, each at a random one of `targets`. Raises any error that is not transient."""
        with ExitStack() as stack:
            clients = [stack.enter_context(Client(target)) for target in targets]
            for _ in range(count):
                error = self.step(self._random.choice(clients))
                if error is not None and error.code() not in _TRANSIENT_CODES:
                    raise error

    def create(self, client: Client) -> None:
        """Put a new key."""
        key = self._prefix + b"new/%08d" % next(self._numbers)
        self._put(client, key, self._random.choice(_VALUES))
        self._created.append(key)

    def delete_created(self, client: Client) -> None:
        """Delete a key whose creation was acknowledged."""
        if self._created:
            key = self._created.pop(self._random.randrange(len(self._created)))
            assert self._delete(client, key), f"{key!r} was lost before it was deleted"

    def put_pair(self, client: Client) -> None:
        """Overwrite the same two keys in one transaction."""
        assert self._put_if(client, [], {self._prefix + b"left", self._prefix + b"right"})

    def overwrite(self, client: Client) -> None:
        """Put one of the churned keys."""
        self._put(client, self._churned_key(), self._unique_value())

    def overwrite_with_lease(self, client: Client) -> None:
        """Put one of the churned keys and attach it to a lease, if there is one."""
        self._put(client, self._churned_key(), self._unique_value(), self._random.choice(self._leases or [0]))

    def delete_any(self, client: Client) -> None:
        """Delete one of the churned keys, which may not exist."""
        self._delete(client, self._churned_key())

    def compare_and_put(self, client: Client) -> None:
        """Put up to two churned keys, depending on the version of a third."""
        result, version = self._random.choice(("GREATER", "EQUAL")), self._random.randrange(4)
        compare = {"key": self._churned_key(), "target": "VERSION", "result": result, "version": version}
        self._put_if(client, [compare], {self._churned_key(), self._churned_key()})

    def read(self, client: Client) -> None:
        """Check that a read of one of the churned keys is not stale."""
        key = self._churned_key()
        self.ledger.check_key(key, next(iter(client.Range(key=key).kvs), None))

    def grant_lease(self, client: Client) -> None:
        """Grant a lease that outlasts the test."""
        lease = client.LeaseGrant(TTL=_LEASE_TTL_SECONDS + self._random.randrange(1000)).ID
        self.ledger.record_lease(lease, True)
        self._leases.append(lease)

    def revoke_lease(self, client: Client) -> None:
        """Revoke a lease, which deletes its keys."""
        if self._leases:
            lease = self._leases.pop(self._random.randrange(len(self._leases)))
            self.ledger.record_lease(lease, None)
            client.LeaseRevoke(ID=lease)
            self.ledger.record_lease(lease, False)

    def compact(self, client: Client) -> None:
        """Compact the history up to a recent revision."""
        revision = client.Range(key=PREFIX).header.revision - self._random.randrange(1, 100)
        if revision > self._compacted_revision:
            self._compacted_revision = revision
            client.Compact(revision=revision)

    def _churned_key(self) -> bytes:
        return self._prefix + b"churned/%d" % self._random.randrange(_CHURNED_KEYS)

    def _unique_value(self, paddings: Sequence[bytes] = _VALUES) -> bytes:
        return b"%d/" % next(self._numbers) + self._random.choice(paddings)

    def _put(self, client: Client, key: bytes, value: bytes, lease: int = 0) -> None:
        write = self.ledger.begin({key: value}, lease)
        self.ledger.acknowledge(write, client.Put(key=key, value=value, lease=lease).header.revision)

    def _delete(self, client: Client, key: bytes) -> int:
        write = self.ledger.begin({key: None})
        response = client.DeleteRange(key=key)
        self.ledger.acknowledge(write, response.header.revision if response.deleted else 0)
        return int(response.deleted)

    def _put_if(self, client: Client, compare: list[dict[str, Any]], keys: set[bytes]) -> bool:
        value = self._unique_value(_VALUES if compare else _VALUES[:1])
        write = self.ledger.begin(dict.fromkeys(keys, value))
        puts = [{"request_put": {"key": key, "value": value}} for key in sorted(keys)]
        response = client.Txn(compare=compare, success=puts)
        if response.succeeded:
            self.ledger.acknowledge(write, response.header.revision)
        else:
            self.ledger.discard(write)
        return bool(response.succeeded)


class ConcurrentWriters:
    """Writers that share a ledger, and run in threads during a `running` block."""

    def __init__(self, mix: Mix = NEW_KEYS, count: int = 4, seed: int = 0) -> None:
        self.ledger = Ledger()
        self.writers = [Writer(self.ledger, mix, seed * count + number) for number in range(count)]
        self._success_times: list[float] = []

    @contextmanager
    def running(
        self,
        targets: Sequence[str],
        timeout_seconds: float = 2.0,
        pause_seconds: float = 0,
        tls: Certificates | None = None,
        token: str = "",
    ) -> Iterator[None]:
        """Write for the duration of the block. Each writer keeps its target until a call fails, then tries the next."""
        stop = threading.Event()
        self._success_times.clear()

        def connect(index: int) -> Client:
            client = Client(targets[index % len(targets)], tls, timeout_seconds)
            client.token = token
            return client

        def write(writer: Writer, index: int) -> None:
            client, failures = connect(index), 0
            while not stop.wait(pause_seconds):
                if writer.step(client) is None:
                    self._success_times.append(time.monotonic())
                    failures = 0
                    continue
                failures, index = failures + 1, index + 1
                if failures >= len(targets):
                    stop.wait(_RETRY_SECONDS)
                if len(targets) > 1:  # A new channel does not wait for the old one's reconnection backoff.
                    client.close()
                    client = connect(index)
            client.close()

        with ThreadPoolExecutor(len(self.writers)) as pool:
            futures = [pool.submit(write, writer, index) for index, writer in enumerate(self.writers)]
            try:
                yield
            finally:
                stop.set()
            assert not wait(futures, timeout_seconds + 5).not_done, "a call has outlasted its timeout"
            for future in futures:
                future.result()

    @property
    def errors(self) -> Counter[tuple[grpc.StatusCode, str]]:
        """The number of failed operations of all writers, by status code and message."""
        return sum((writer.errors for writer in self.writers), Counter())

    def wait_for(self, count: int) -> None:
        """Wait until `count` more writes have been acknowledged."""
        wanted = self.ledger.acknowledged + count
        eventually(lambda: self.ledger.acknowledged >= wanted, "writes are acknowledged")

    def longest_gap_seconds(self) -> float:
        """Return the longest time between two successful operations in the latest `running` block."""
        return max((b - a for a, b in itertools.pairwise(sorted(self._success_times))), default=0.0)
