"""Compare `dualmode proxy` with `etcd grpc-proxy` over mutual TLS, and measure the cost of the audit log.

All proxies forward to one member of the first program, with mutual TLS on both sides. The table shows each proxy's own
CPU time per operation.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from benchmarks.options import REPETITIONS_OPTION, SECONDS_OPTION, programs_options
from benchmarks.publishing import Measured, published
from benchmarks.reference.loads import Load
from benchmarks.tables import Rows, comparison
from tests.harness.deployment import KEYS, VALUE_BYTES, Deployment, key, put_all
from tests.harness.grpc_client import connect
from tests.harness.processes import ServerProcess, free_port, is_listening
from tests.harness.programs import command, is_etcd, label, member_command
from tests.harness.servers import Server, make_certificates, start_member

LOADS: Final = {
    "Range, 1 client": Load("get", 1, "all"),
    "Range, 32 clients": Load("get", 32, "all"),
    "Put, 1 client": Load("put", 1, "all"),
    "Put, 32 clients": Load("put", 32, "all"),
    "Txn, 1 client, 100 watchers": Load("update", 1, "all", watchers=100),
}


@contextlib.contextmanager
def _grpc_proxy(program: str, member: Server, directory: Path, *flags: str) -> Iterator[Deployment]:
    """Run `grpc-proxy start`, which both programs accept, in front of `member`."""
    port, tls = free_port(), member.tls
    arguments = [
        *(*command(program), "grpc-proxy", "start", f"--endpoints={member.url}"),
        *(f"--listen-addr=127.0.0.1:{port}", "--advertise-client-url=", *tls.without_user().client_flags()),
        *(f"--cert-file={tls.server_certificate}", f"--key-file={tls.server_key}"),
        *(f"--trusted-ca-file={tls.authority}", *flags),
    ]
    with ServerProcess(f"proxy-{port}", arguments, directory, lambda: is_listening(port)) as process:
        yield Deployment([Server(process.name, f"https://127.0.0.1:{port}", directory, process, tls)], [], tls)


@click.command()
@programs_options
@published
@SECONDS_OPTION
@REPETITIONS_OPTION
def main(programs: list[str], seconds: float, repetitions: int) -> Measured:
    """Measure the CPU time per operation of each program's gRPC proxy."""
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as stack:
        directory = Path(root)
        tls = make_certificates(directory / "tls")
        member = stack.enter_context(start_member(member_command(programs[0]), "member", directory, tls))
        with connect(member) as client:
            put_all(client, [key(number) for number in range(KEYS)], bytes(VALUE_BYTES))
        proxies = {label(program): stack.enter_context(_grpc_proxy(program, member, directory)) for program in programs}
        if audited := next((program for program in programs if not is_etcd(program)), None):
            proxy = _grpc_proxy(audited, member, directory, f"--audit-log={directory}/audit.json")
            proxies[f"{label(audited)} with audit log"] = stack.enter_context(proxy)
        rows = {}
        for number, (name, load) in enumerate(LOADS.items(), 1):
            click.echo(f"{number}/{len(LOADS)} {name}", err=True)
            rows[name] = load.measure(proxies, seconds, repetitions)
    return rows, f"load from the Python generator; median of {repetitions} runs of {seconds:g} s"


def render(rows: Rows) -> str:
    """Return the table."""
    return comparison("CPU µs per operation", rows)
