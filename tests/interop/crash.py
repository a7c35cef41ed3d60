"""Kill a server under load, restart it, and compare its data with what it had acknowledged.

Run it with `python -m tests.interop.crash --rounds 100`. Several connections concurrently write pairs of keys in one
transaction, put unique keys, delete them and grant leases. After SIGKILL and a restart:

    - every acknowledged write is present at its acknowledged revision;
    - an unacknowledged transaction is applied completely or not at all;
    - no revision was assigned twice, and the store's revision has not decreased.

SIGKILL leaves the page cache intact, so this tests recovery and that writes precede responses, but not the disk's
durability. tests/storage covers that by truncating the log at every byte.
"""

from __future__ import annotations

import random
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click
import grpc

from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client, connect, request_class
from tests.interop.servers import Server, start_dualmode, start_etcd

WRITERS: Final = 4
#: The range of random load durations before a kill. A short one kills a server that is still warming its caches.
LOAD_SECONDS: Final = (0.05, 0.6)
CALL_TIMEOUT_SECONDS: Final = 10.0
LEASE_TTL_SECONDS: Final = 100_000


@dataclass
class Ledger:
    """The writes that one writer sent and those that were acknowledged. Read it only after the writer has stopped."""

    name: str
    sent: int = 0  # the number of the last pair sent
    acknowledged: int = 0  # the number of the last pair acknowledged
    pair_revision: int = 0  # the revision of that pair
    log: dict[int, int] = field(default_factory=dict)  # the revisions of acknowledged, undeleted keys by number
    unsure_log: set[int] = field(default_factory=set)  # keys whose put or delete got no response
    leases: set[int] = field(default_factory=set)  # acknowledged grants
    revisions: list[int] = field(default_factory=list)  # the revisions of all acknowledged writes, in order

    def key(self, part: str) -> bytes:
        return f"{self.name}/{part}".encode()

    def log_key(self, number: int) -> bytes:
        return self.key(f"log/{number:08d}")


class Writer(threading.Thread):
    """A thread that writes on one connection until the server dies."""

    def __init__(self, server: Server, ledger: Ledger, seed: int) -> None:
        super().__init__(daemon=True)
        self._client = connect(server)
        self._ledger = ledger
        self._random = random.Random(seed)
        self._next_log = max((*ledger.log, *ledger.unsure_log, 0)) + 1

    def run(self) -> None:
        try:
            while True:
                self._random.choices(
                    (self._put_pair, self._put_log, self._delete_log, self._grant_lease), (60, 30, 8, 2)
                )[0]()
        except grpc.RpcError:
            pass  # killed: the ledger records this call's outcome as unknown
        finally:
            self._client.close()

    def _call(self, method: str, **fields: Any) -> Any:
        return self._client.call(method, request_class(method)(**fields), CALL_TIMEOUT_SECONDS)

    def _put_pair(self) -> None:
        """Put both keys in one transaction."""
        ledger = self._ledger
        ledger.sent += 1
        value = str(ledger.sent).encode()
        puts = [
            etcdserverpb.RequestOp(request_put=etcdserverpb.PutRequest(key=ledger.key(part), value=value))
            for part in ("left", "right")
        ]
        response = self._call("Txn", success=puts)
        ledger.acknowledged, ledger.pair_revision = ledger.sent, response.header.revision
        ledger.revisions.append(response.header.revision)

    def _put_log(self) -> None:
        number, ledger = self._next_log, self._ledger
        self._next_log += 1
        ledger.unsure_log.add(number)
        response = self._call("Put", key=ledger.log_key(number), value=b"x" * self._random.choice((1, 100, 4000)))
        ledger.log[number] = response.header.revision
        ledger.unsure_log.discard(number)
        ledger.revisions.append(response.header.revision)

    def _delete_log(self) -> None:
        ledger = self._ledger
        if not ledger.log:
            return
        number = self._random.choice(list(ledger.log))
        del ledger.log[number]
        ledger.unsure_log.add(number)
        response = self._call("DeleteRange", key=ledger.log_key(number))
        ledger.unsure_log.discard(number)
        ledger.revisions.append(response.header.revision)

    def _grant_lease(self) -> None:
        response = self._call("LeaseGrant", TTL=LEASE_TTL_SECONDS)
        self._ledger.leases.add(response.ID)


def check(client: Client, ledgers: list[Ledger], oldest_revision: int) -> int:
    """Check the store against `ledgers` and return its revision. Raises AssertionError."""
    revision = client.Range(key=b"x").header.revision
    given = [number for ledger in ledgers for number in ledger.revisions]
    assert len(given) == len(set(given)), "a revision was assigned to two writes"
    newest = max(given, default=oldest_revision)
    assert revision >= newest >= oldest_revision, f"revision {revision} after {newest} was acknowledged"
    leases = {lease.ID for lease in client.LeaseLeases().leases}
    for ledger in ledgers:
        assert ledger.revisions == sorted(ledger.revisions), f"{ledger.name}: revisions decreased"
        check_pair(client, ledger)
        check_log(client, ledger)
        assert ledger.leases <= leases, f"{ledger.name}: leases lost: {sorted(ledger.leases - leases)}"
    return revision


def check_pair(client: Client, ledger: Ledger) -> None:
    found = {part: list(client.Range(key=ledger.key(part)).kvs) for part in ("left", "right")}
    if not ledger.acknowledged and not any(found.values()):
        return
    left, right = (kvs[0] if kvs else None for kvs in found.values())
    assert left is not None, f"{ledger.name}: the left key of the pair is lost"
    assert right is not None, f"{ledger.name}: the right key of the pair is lost"
    same = (left.value, left.mod_revision) == (right.value, right.mod_revision)
    assert same, f"{ledger.name}: half a transaction: {left.value!r} and {right.value!r}"
    number = int(left.value)
    assert ledger.acknowledged <= number <= ledger.sent, (
        f"{ledger.name}: holds {number}, acknowledged {ledger.acknowledged}, sent {ledger.sent}"
    )
    if number == ledger.acknowledged:
        assert left.mod_revision == ledger.pair_revision, f"{ledger.name}: {number} is at another revision"
    ledger.acknowledged, ledger.pair_revision = number, left.mod_revision


def check_log(client: Client, ledger: Ledger) -> None:
    kvs = client.Range(key=ledger.key("log/"), range_end=ledger.key("log0")).kvs
    found = {int(kv.key.rpartition(b"/")[2]): kv.mod_revision for kv in kvs}
    lost = ledger.log.keys() - found.keys()
    assert not lost, f"{ledger.name}: {len(lost)} acknowledged puts are lost: {sorted(lost)[:10]}"
    risen = found.keys() - ledger.log.keys() - ledger.unsure_log
    assert not risen, f"{ledger.name}: deleted keys have reappeared: {sorted(risen)[:10]}"
    moved = [number for number, revision in ledger.log.items() if found[number] != revision]
    assert not moved, f"{ledger.name}: at another revision than acknowledged: {moved[:10]}"
    for number in ledger.unsure_log & found.keys():
        ledger.log[number] = found[number]  # the key is now known to exist
    ledger.unsure_log.clear()


def crash_rounds(server: Server, rounds: int, seed: int, report: Any = lambda text: None) -> int:
    """Load, kill, restart and check the server `rounds` times. Return the number of acknowledged writes."""
    draw = random.Random(seed)
    ledgers = [Ledger(f"writer{number}") for number in range(WRITERS)]
    revision = 1
    for number in range(1, rounds + 1):
        writers = [Writer(server, ledger, draw.getrandbits(32)) for ledger in ledgers]
        for writer in writers:
            writer.start()
        time.sleep(draw.uniform(*LOAD_SECONDS))  # the duration of the load, not a wait for a condition
        server.kill()
        for writer in writers:
            writer.join(CALL_TIMEOUT_SECONDS + 5)
            assert not writer.is_alive(), "a call hangs although the server is dead"
        started = time.monotonic()
        server.restart_after_kill()
        with connect(server) as client:
            revision = check(client, ledgers, revision)
        written = sum(len(ledger.revisions) for ledger in ledgers)
        report(
            f"round {number}: revision {revision}, {written} writes intact, up in {time.monotonic() - started:.2f} s"
        )
    return sum(len(ledger.revisions) for ledger in ledgers)


@click.command()
@click.option("--rounds", default=100, show_default=True)
@click.option("--seed", default=1, show_default=True)
@click.option("--server", "kind", type=click.Choice(["dualmode", "etcd"]), default="dualmode", show_default=True)
def main(rounds: int, seed: int, kind: str) -> None:
    """Kill a server under load repeatedly. Exit with status 1 at the first failed check."""
    start = start_dualmode if kind == "dualmode" else start_etcd
    with tempfile.TemporaryDirectory(prefix="crash-") as directory, start(Path(directory)) as server:
        try:
            writes = crash_rounds(server, rounds, seed, report=print)
        except AssertionError as broken:
            print(f"FAILED: {broken}\n{server.process.describe()}")
            sys.exit(1)
    print(f"{rounds} crashes, {writes} acknowledged writes, nothing lost and nothing half-applied")


if __name__ == "__main__":
    main()
