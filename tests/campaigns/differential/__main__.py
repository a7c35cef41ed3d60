"""Report the first difference between two servers, given as `A_URL B_URL`, and how to replay it."""

from __future__ import annotations

import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import click

from tests.campaigns.differential.history import parse
from tests.campaigns.differential.json_transport import JsonTransport
from tests.campaigns.differential.reset import reset_servers
from tests.campaigns.differential.run import Report, Run
from tests.campaigns.differential.transport import GrpcTransport
from tests.harness.server_under_test import start_server_under_test
from tests.harness.servers import start_etcd

#: Cheap password hashes, because a run authenticates often, and no fsync, because durability is not compared.
FLAGS = ("--bcrypt-cost=4", "--unsafe-no-fsync")


@click.command()
@click.argument("a_url", required=False)
@click.argument("b_url", required=False)
@click.option("--seed", default=1, show_default=True, help="Seed of the first run.")
@click.option("--operations", default=20_000, show_default=True, help="Number of operations in each run.")
@click.option("--runs", default=1, show_default=True, help="Number of runs, with consecutive seeds.")
@click.option("--json", "as_json", is_flag=True, help="Use the JSON gateways instead of gRPC.")
@click.option(
    "--replay", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Replay this history file."
)
@click.option("--history", type=click.Path(path_type=Path), default=Path("difference.history"), show_default=True)
def main(
    a_url: str | None,
    b_url: str | None,
    seed: int,
    operations: int,
    runs: int,
    as_json: bool,
    replay: Path | None,
    history: Path,
) -> None:
    """Send the same random operations to two servers and compare their responses. BOTH STORES ARE EMPTIED FIRST.

    Without URLs, this starts an etcd 3.5.1 and a `dualmode member`. Start your own servers with --bcrypt-cost=4.
    """
    for number in range(seed, seed + runs):
        with ExitStack() as stack:
            if a_url is None or b_url is None:
                # Each run gets new servers, because its history names revisions and must replay on new ones.
                directory = Path(stack.enter_context(TemporaryDirectory()))
                urls = [
                    stack.enter_context(start(directory, flags=FLAGS)).url
                    for start in (start_etcd, start_server_under_test)
                ]
            else:
                urls = [a_url, b_url]
            if not compare(urls[0], urls[1], number, operations, as_json, replay, history):
                sys.exit(1)


def compare(
    a_url: str, b_url: str, seed: int, operations: int, as_json: bool, replay: Path | None, history: Path
) -> bool:
    """Do one run, print its summary, and return whether the servers agreed."""
    started = time.monotonic()
    transport = JsonTransport if as_json else GrpcTransport
    a, b = (transport(urlsplit(url).netloc or url) for url in (a_url, b_url))
    revision = reset_servers(a.client, b.client)
    if replay is not None:
        with replay.open() as lines:
            report = Run(a, b, None, revision).replay(parse(lines))
    else:
        report = Run(a, b, seed, revision).run_random(operations)
    a.close()
    b.close()
    show(report, time.monotonic() - started)
    if report.difference is None:
        return True
    history.write_text("\n".join(report.history_lines()) + "\n")
    print(f"\nDIFFERENCE at {report.difference}\n")
    print(f"replay on fresh servers: python -m tests.campaigns.differential --replay {history}")
    return False


def show(report: Report, seconds: float) -> None:
    print(f"seed {report.seed}: {len(report.history)} operations, {report.events} watch events, {seconds:.1f} s")
    for name, count in sorted(report.counts.items()):
        print(f"{count:8d}  {name}")
    for name, count in report.known.items():
        print(f"{count:8d}  known difference: {name}")


if __name__ == "__main__":
    main()
