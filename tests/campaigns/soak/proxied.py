"""Check that memory and file descriptors level off in the reference deployment and its proxy.

    python -m tests.campaigns.soak.proxied [--seconds 1800]

Clients come and go (`churn.py`), and the member that the proxy uses is frozen for part of the run. The members' caches
and memtables are bounded but large, so a burst of writes fills them first. The first quarter is a warm-up.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import click

from tests.campaigns.soak.churn import PASSWORD, USER, VALUE, Churn
from tests.campaigns.soak.measure import growth
from tests.harness.costs import cpu_seconds, resident_mib
from tests.harness.deployment import KEYS, Deployment, deployed, key, put_all
from tests.harness.grpc_client import DEFAULT_TIMEOUT_SECONDS, connect
from tests.harness.processes import free_port
from tests.harness.servers import Server, start_proxy

#: History and the log are kept briefly, so that they too reach a steady state early.
MEMBER_FLAGS: Final = (
    *("--auto-compaction-retention=2m", "--snapshot-count=2000", "--bcrypt-cost=4"),
    *("--heartbeat-interval=200", "--election-timeout=2000"),
)
#: The permitted growth of the usual peak from the second quarter of the run to the last.
ALLOWED_GROWTH: Final = {"resident_mib": 0.05, "descriptors": 0.2}
SAMPLES: Final = 120
#: The part of the run in which a member is frozen. It is long enough for the member to need a snapshot.
FROZEN_SAMPLES: Final = range(12, 24)
#: The snapshot has given that member a new store with empty caches by then, and the warm-up is not over yet.
_REFILL_SAMPLE: Final = 27
_SAMPLES_PER_LINE: Final = 4
#: How long the clients have to recover after the last sample. Only a very short run needs any of it.
_RECOVERY_SECONDS: Final = 60.0
_BUG: Final = "this is a bug in dualmode"


@dataclass(frozen=True)
class Usage:
    """One sample of one process."""

    resident_mib: float
    descriptors: int

    @classmethod
    def of(cls, server: Server) -> Usage:
        pid = server.process.pid
        return cls(resident_mib(pid), len(list(Path(f"/proc/{pid}/fd").iterdir())))


@dataclass
class Result:
    """The samples of each process, and whatever went wrong for the clients or in the logs."""

    usage: dict[str, list[Usage]] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)


def excessive_growth(usage: Mapping[str, Sequence[Usage]]) -> list[str]:
    """Return one line for each measure of each process that has not levelled off."""
    return [
        f"{name}: {measure} grew by {fraction:.1%}"
        for name, samples in usage.items()
        for measure, allowed in ALLOWED_GROWTH.items()
        if (fraction := growth([getattr(sample, measure) for sample in samples], _usual_peak)) > allowed
    ]


def _usual_peak(values: Sequence[float]) -> float:
    """Return the 90th percentile. A member's memory drops by a sixth every few minutes, so its median is unsteady."""
    return sorted(values)[len(values) * 9 // 10]


def run(directory: Path, seconds: float, show: Callable[[str], None], *, fills_caches: bool = True) -> Result:
    """Run the deployment under load for `seconds`, and pass each line of the report to `show`."""
    metrics_port, result = free_port(), Result()
    with (
        deployed(["dualmode"] * 3, directory, MEMBER_FLAGS, client_is_root=True) as deployment,
        _proxy_of(deployment, directory, metrics_port) as proxy,
    ):
        if fills_caches:
            show("filling the members' caches")
            _fill_caches(deployment)
        servers, churn = [*deployment.members, proxy], Churn(proxy, deployment.members)
        result.usage = {server.name: [] for server in servers}
        show("seconds" + "".join(f"{server.name + ' MiB':>12}{'fds':>5}" for server in servers))
        began, cpu_before = time.monotonic(), _cpu_seconds(servers)
        with churn.running(), contextlib.ExitStack() as freeze:
            for number in range(SAMPLES):
                if number == FROZEN_SAMPLES.start:
                    member = _member_in_use(deployment, metrics_port)
                    show(f"freezing {member.name}")
                    freeze.enter_context(_frozen(member))
                elif number == FROZEN_SAMPLES.stop:
                    show("resuming it")
                    freeze.close()
                elif number == _REFILL_SAMPLE and fills_caches:
                    show("filling the caches again")
                    _fill_caches(deployment)
                time.sleep(max(began + seconds * (number + 1) / SAMPLES - time.monotonic(), 0))
                row = [Usage.of(server) for server in servers]
                for samples, sample in zip(result.usage.values(), row, strict=True):
                    samples.append(sample)
                if (number + 1) % _SAMPLES_PER_LINE == 0:
                    cells = "".join(f"{sample.resident_mib:12.1f}{sample.descriptors:5d}" for sample in row)
                    show(f"{time.monotonic() - began:7.0f}{cells}")
            cores = (_cpu_seconds(servers) - cpu_before) / (time.monotonic() - began)
            result.problems += [f"no {name} succeeds any more" for name in _stalled(churn)]
        show(f"{cores:.2f} cores; succeeded: {dict(churn.succeeded)}; failed: {dict(+churn.failed)}")
        result.problems += churn.problems
        for server in servers:
            if _BUG in server.process.log_path.read_text(errors="replace"):
                result.problems.append(f"{server.name} logged a bug: {server.process.log_tail()}")
    return result


def _proxy_of(deployment: Deployment, directory: Path, metrics_port: int) -> Server:
    """Give the certificate's user a password in place of the root role, and start a proxy that logs in for it."""
    tls = deployment.tls
    with connect(deployment.leader()) as client:
        client.UserAdd(name="admin", password=PASSWORD)
        client.UserGrantRole(user="admin", role="root")
        client.log_in("admin", PASSWORD)
        client.UserDelete(name=USER)  # A user without a password cannot be given one.
        client.UserAdd(name=USER, password=PASSWORD)
        client.UserGrantRole(user=USER, role=USER)
    credentials = directory / "credentials"
    credentials.write_text(f"{USER}:{PASSWORD}\n")
    flags = (
        *tls.without_user().client_flags(),
        *(f"--user-credentials={credentials}", f"--proxy-user={USER}:{PASSWORD}", "--cache-bytes=1000000"),
        *(f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}", "--metrics=extensive"),
    )
    return start_proxy(directory, ",".join(member.url for member in deployment.members), tls, flags=flags)


def _fill_caches(deployment: Deployment) -> None:
    """Write every key twice, which takes several memtables, and read all of them at each member."""
    keys = [key(number) for number in range(KEYS)]
    for _ in range(2):
        with connect(deployment.leader()) as client:
            put_all(client, keys, VALUE)
    for member in deployment.members:
        with connect(member) as client:
            for first in range(0, KEYS, 50):
                client.Range(key=key(first), range_end=key(first + 50))


def _member_in_use(deployment: Deployment, metrics_port: int) -> Server:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{metrics_port}/proxy/metrics", timeout=DEFAULT_TIMEOUT_SECONDS) as response:
        urls = re.findall(r'^dualmode_proxy_endpoint_up\{endpoint="(.*)"\} 1', response.read().decode(), re.MULTILINE)
    return next(member for member in deployment.members if member.url in urls)


@contextlib.contextmanager
def _frozen(member: Server) -> Iterator[None]:
    os.kill(member.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(member.process.pid, signal.SIGCONT)


def _stalled(churn: Churn) -> list[str]:
    """Wait for each activity to succeed once more, and return those that do not."""
    before, deadline = churn.succeeded.copy(), time.monotonic() + _RECOVERY_SECONDS
    while stalled := [name for name in churn.activities if churn.succeeded[name] == before[name]]:
        if time.monotonic() > deadline:
            break
        time.sleep(0.1)
    return stalled


def _cpu_seconds(servers: Sequence[Server]) -> float:
    return time.process_time() + sum(cpu_seconds(server.process.pid) for server in servers)


@click.command()
@click.option("--seconds", default=1800.0, show_default=True, help="Duration of the load.")
def main(seconds: float) -> None:
    """Soak three members and a proxy. Exit with status 1 unless memory and descriptors level off in all of them."""
    with tempfile.TemporaryDirectory(prefix="soak-") as directory:
        result = run(Path(directory), seconds, click.echo)
    problems = [*result.problems, *excessive_growth(result.usage)]
    click.echo("\n".join(problems) or "memory and descriptors level off in every process")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
