"""Compare `dualmode proxy` with `etcd grpc-proxy` over mutual TLS, and measure the cost of the audit log.

    python -m benchmarks.reference.proxy [--etcd path/to/etcd] [--plain]

All proxies forward to the same etcd, with mutual TLS on both sides. The table shows each proxy's own CPU time per call.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from benchmarks.measure import put_all
from benchmarks.reference.deployment import KEYS, VALUE_BYTES, Deployment, key
from benchmarks.reference.loads import Load, Putter, Reader, measure_in_turn
from benchmarks.targets import COMPILED_DUALMODE
from tests.interop.grpc_client import connect
from tests.interop.processes import ServerProcess, free_port, is_listening
from tests.interop.servers import DUALMODE, ETCD, Certificates, Server, make_certificates, start_member

LOADS: Final = (
    Load("Range, 1 client", Reader, 1, "all"),
    Load("Range, 32 clients", Reader, 32, "all"),
    Load("Put, 1 client", Putter, 1, "all"),
    Load("Put, 32 clients", Putter, 32, "all"),
)


@contextlib.contextmanager
def grpc_proxy(
    name: str, program: Sequence[str], member: Server, tls: Certificates, directory: Path, *flags: str
) -> Iterator[Deployment]:
    """Run `grpc-proxy start`, which both programs accept, in front of `member`."""
    port = free_port()
    command = [
        *(*program, "grpc-proxy", "start", f"--endpoints={member.url}"),
        *(f"--listen-addr=127.0.0.1:{port}", "--advertise-client-url="),
        *(f"--cacert={tls.authority}", f"--cert={tls.nameless}", f"--key={tls.nameless_key}"),
        *(f"--cert-file={tls.server_certificate}", f"--key-file={tls.server_key}"),
        *(f"--trusted-ca-file={tls.authority}", *flags),
    ]

    with ServerProcess(name, command, directory, lambda: is_listening(port)) as process:
        yield Deployment([Server(name, f"https://127.0.0.1:{port}", directory, process, tls)], [], tls)


@click.command()
@click.option("--etcd", default=str(ETCD), type=click.Path(exists=True, dir_okay=False), help="An etcd binary.")
@click.option("--plain", is_flag=True, help="Measure plain Python instead of the build from `make wheel`.")
@click.option("--seconds", default=1.0, show_default=True, help="Duration of each run.")
@click.option("--repetitions", default=5, show_default=True, help="Runs per load and proxy.")
def main(etcd: str, plain: bool, seconds: float, repetitions: int) -> None:
    """Measure the proxies in turn and print a Markdown table."""
    ours = DUALMODE if plain else COMPILED_DUALMODE
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as stack:
        directory = Path(root)
        tls = make_certificates(directory / "tls")
        member = stack.enter_context(start_member((etcd,), "member", directory, tls))
        with connect(member) as client:
            put_all(client, [key(number) for number in range(KEYS)], bytes(VALUE_BYTES))
        ways = {"etcd": ((etcd,), ()), "ours": (ours, ()), "audited": (ours, (f"--audit-log={directory}/audit.json",))}
        proxies = {
            name: stack.enter_context(grpc_proxy(name, program, member, tls, directory, *flags))
            for name, (program, flags) in ways.items()
        }
        click.echo("| CPU µs per call | etcd | dualmode | Ratio | With audit log | Ratio |\n| --- |" + " ---: |" * 5)
        for load in LOADS:
            cost = measure_in_turn(load, proxies, seconds, repetitions)
            cells = [f"{cost[name]:.0f} | {cost['etcd'] / cost[name]:.2f}" for name in ("ours", "audited")]
            click.echo(f"| {load.name} | {cost['etcd']:.0f} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
