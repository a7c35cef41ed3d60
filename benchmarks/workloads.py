"""`make bench-workloads`: the CPU cost of many kinds of request on one member without TLS."""

from __future__ import annotations

import contextlib
import re
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from benchmarks import real_use
from benchmarks.load.result import Result
from benchmarks.load.session import Script, Session, after
from benchmarks.measure import Sampler, cpu_microseconds, measure_in_turn
from benchmarks.options import ONLY_OPTION, REPETITIONS_OPTION, SECONDS_OPTION, programs_options, selected
from benchmarks.publishing import Measured, published
from benchmarks.real_use import Requests
from benchmarks.tables import Rows, ratio, table
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import Deployment, started
from tests.harness.grpc_client import Client, connect
from tests.harness.programs import label
from tests.harness.servers import Server


@contextlib.contextmanager
def logged_in(member: Server) -> Iterator[str]:
    """Enable authentication during the block, and provide the token of a user who may use only the workloads' keys."""
    with connect(member) as client:
        if not client.UserList().users:
            for name in ("root", "user"):
                client.UserAdd(name=name, password=name)
                client.RoleAdd(name=name)
                client.UserGrantRole(user=name, role=name)
            permission = {"permType": "READWRITE", "key": real_use.PREFIX, "range_end": real_use.END}
            client.RoleGrantPermission(name="user", perm=permission)
        client.AuthEnable()
        yield client.Authenticate(name="user", password="user").token
        client.log_in("root", "root")
        client.AuthDisable()


@dataclass(frozen=True, slots=True)
class Workload:
    """One row of the table."""

    operation: Callable[[Requests], Script]
    #: Whether Puts are mixed into the operations.
    has_puts: bool = False
    #: Runs before the measurement, to create the history that the operations read.
    prepare: Callable[[Requests, Client], None] = lambda requests, client: None
    #: The watches of each additional connection, and the number of events that each operation causes.
    watches: Sequence[Sequence[Any]] = ()
    events: int = 0
    per_second: float = 0.0
    is_json: bool = False
    has_authentication: bool = False

    @contextlib.contextmanager
    def connected(self, member: Server, shape: str) -> Iterator[Session]:
        """Connect to a filled member. `shape` is the number of connections and of calls in flight on each."""
        with connect(member) as client:
            requests = Requests(client.Range(key=b"-").header.revision)
            self.prepare(requests, client)
        connections, streams = map(int, shape.split("x"))
        if self.is_json:  # HTTP/1.1 has one request in flight on a connection.
            connections, streams = connections * streams, 1
        login = logged_in(member) if self.has_authentication else contextlib.nullcontext("")
        with (
            login as token,
            Session(
                [member.target],
                lambda: requests.script(self.operation, self.has_puts),
                connections,
                streams,
                token=token,
                per_second=self.per_second,
                is_json=self.is_json,
            ) as session,
        ):
            session.watch(self.watches, self.events)
            yield session


_WATCH_EACH_KEY: Final = [[pb.WatchCreateRequest(key=real_use.key(number)) for number in range(real_use.WATCHED_KEYS)]]
_WATCH_ALL_KEYS: Final = [[pb.WatchCreateRequest(key=real_use.PREFIX, range_end=real_use.END)] * 100] * 10

WORKLOADS: Final = {
    "Get one key": Workload(Requests.get, has_puts=True),
    "Get 500 adjacent keys": Workload(Requests.get_adjacent, has_puts=True),
    "Get 500 keys at a recent revision": Workload(Requests.get_recent_page, has_puts=True),
    "Get one key at an older revision": Workload(Requests.get_old_version, has_puts=True),
    "Get a later page of 500 keys, other keys written": Workload(
        Requests.get_later_page, True, partial(Requests.begin_list, prefix=b"other/")
    ),
    "Get a later page of 500 keys, all overwritten twice": Workload(
        Requests.get_later_page, True, partial(Requests.begin_list, prefix=real_use.PREFIX)
    ),
    "Get 500 adjacent keys at a revision far behind, 5% overwritten": Workload(
        Requests.get_adjacent_far_behind, True, partial(Requests.fall_behind, step=20)
    ),
    "Get 500 adjacent keys at a revision far behind, all overwritten": Workload(
        Requests.get_adjacent_far_behind, True, Requests.fall_behind
    ),
    "Get the first key after a random key": Workload(Requests.get_next, has_puts=True),
    "Get the newest of 1,000 keys": Workload(Requests.get_newest, has_puts=True),
    "Get the oldest key after a random key": Workload(Requests.get_oldest, has_puts=True),
    "Count a key range": Workload(Requests.count, has_puts=True),
    "Get a 100 kB value": Workload(Requests.get_large, has_puts=True),
    "Txn of 50 Gets": Workload(Requests.get_in_txn, has_puts=True),
    "Txn of 50 Gets with authentication": Workload(Requests.get_in_txn, has_puts=True, has_authentication=True),
    "Put": Workload(Requests.put),
    "Compare and swap": Workload(Requests.compare_and_swap),
    "Create and delete a key": Workload(Requests.create_and_delete),
    "Grant, use and revoke a lease": Workload(Requests.use_lease),
    "Append to a queue and take its first job": Workload(Requests.use_queue),
    "Put seen by one of 500 watches": Workload(Requests.watched_put, watches=_WATCH_EACH_KEY, events=1),
    "Put seen by 1,000 watches, 50 per second": Workload(
        Requests.put, watches=_WATCH_ALL_KEYS, events=1000, per_second=50
    ),
    "Get one key as JSON": Workload(Requests.get_as_json, has_puts=True, is_json=True),
    "Put as JSON": Workload(Requests.put, is_json=True),
    "Txn of 50 Puts": Workload(Requests.put_in_txn),
    "Put a 100 kB value": Workload(Requests.put_large),
}


def checked_shape(shape: str) -> str:
    """Return `shape`. Raises `BadParameter` unless it looks like 10x10."""
    if not re.fullmatch(r"[1-9]\d*x[1-9]\d*", shape):
        raise click.BadParameter(f"{shape!r} is not connections x calls in flight, such as 10x10", param_hint="--shape")
    return shape


def _sampler(name: str, deployment: Deployment, session: Session) -> Sampler:
    def sample(seconds: float) -> float:
        results: list[Result] = []

        def run() -> Result:
            results.append(session.run(after(seconds)))
            return results[0]

        cost, [result] = cpu_microseconds(deployment.cpu_seconds, run), results
        latency = f"p50 {result.p50_ms:.2f} ms, p99 {result.p99_ms:.2f} ms"
        click.echo(f"  {name}: {cost:,.0f} CPU µs, {result.per_second:,.0f} per second, {latency}", err=True)
        return cost

    return sample


@click.command()
@programs_options
@published
@ONLY_OPTION
@click.option(
    "--shape", "shapes", multiple=True, default=("1x1", "100x1"), help="Connections x calls in flight. Repeatable."
)
@SECONDS_OPTION
@REPETITIONS_OPTION
@click.option("--quick", is_flag=True, help="Do one run of 0.4 s per row.")
@click.option("--real-use", is_flag=True, hidden=True, expose_value=False)  # Every workload resembles real use.
def main(
    programs: list[str], only: tuple[str, ...], shapes: tuple[str, ...], seconds: float, repetitions: int, quick: bool
) -> Measured:
    """Measure the CPU time per operation of one member without TLS, for many kinds of request."""
    names, figures = selected(list(WORKLOADS), only), {checked_shape(shape): {} for shape in shapes}
    if quick:
        seconds, repetitions = 0.4, 1
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as servers:
        deployments = {
            label(program): servers.enter_context(started([program], Path(root, str(number))))
            for number, program in enumerate(programs)
        }
        for deployment in deployments.values():
            with connect(deployment.members[0]) as client:
                real_use.fill(client)
        for number, name in enumerate(names, 1):
            for shape, rows in figures.items():
                click.echo(f"{number}/{len(names)} {name}, {shape}", err=True)
                with contextlib.ExitStack() as stack:
                    samplers = {}
                    for program, deployment in deployments.items():
                        session = stack.enter_context(WORKLOADS[name].connected(deployment.members[0], shape))
                        samplers[program] = _sampler(program, deployment, session)
                    rows[name] = measure_in_turn(samplers, seconds, repetitions)
    return figures, f"load from the Python generator; median of {repetitions} runs of {seconds:g} s"


def render(figures: dict[str, Rows]) -> str:
    """Return a table of the baseline's CPU time and the other programs' ratios, for each shape."""
    names = list(next(iter(figures.values())))
    baseline, *others = next(iter(figures.values()))[names[0]]
    head = ["Workload", *(f"{baseline}, {shape}, CPU µs" for shape in figures)]
    head += [f"{program}, {shape}, ratio" for program in others for shape in figures]
    lines = [
        [
            name,
            *(rows[name][baseline] for rows in figures.values()),
            *(ratio(name, rows[name], program) or "" for program in others for rows in figures.values()),
        ]
        for name in names
    ]
    return table(head, lines)
