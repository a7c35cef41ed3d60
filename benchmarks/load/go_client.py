"""Build and run the Go load generator in `go/`."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.load.result import LoadFailedError, Result
from tests.harness.servers import Certificates

SOURCE: Final = Path(__file__).with_name("go")
BUILD: Final = Path(__file__).parents[2] / "build" / "load"

LOAD_OPTION: Final = click.option(
    "--load",
    "generator",
    metavar="PATH",
    help='The Go load generator, or "python" (default: build it from benchmarks/load/go if Go is installed).',
)


def find_generator(choice: str | None) -> str | None:
    """Return the path of the Go generator for a value of `--load`, building it if necessary, or None without one."""
    if choice == "python":
        return None
    if choice:
        if not (path := shutil.which(choice)):
            raise click.BadParameter(f"{choice} is not an executable file", param_hint="--load")
        return str(Path(path).absolute())
    if not shutil.which("go"):
        return None
    # Go completes a copy of go.mod, so that the checkout stays unmodified.
    BUILD.mkdir(parents=True, exist_ok=True)
    module, program = shutil.copy(SOURCE / "go.mod", BUILD), BUILD / "production-load"
    if subprocess.run(["go", "build", "-mod=mod", f"-modfile={module}", "-o", program, "."], cwd=SOURCE).returncode:
        click.echo(f"warning: `go build` failed in {SOURCE}, so the Go load generator is not available", err=True)
        return None
    return str(program)


class GoLoad:
    """A generator process that does one run."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def run(self) -> Result:
        """Start the run and wait for its result."""
        self.start()
        return self.result()

    def start(self) -> None:
        """Start the run."""
        print(file=self._process.stdin, flush=True)

    def result(self) -> Result:
        """Wait for the end of the run. A worker stops at its first failure, which is logged and counted."""
        report = self.read()
        if report["failed"]:
            click.echo(f"{report['failed']} calls failed: {report['why']}", err=True)
        return Result(report["count"], report["seconds"], report["p50"], report["p99"], report["failed"])

    def read(self) -> dict[str, Any]:
        """Return the generator's next line of JSON. Raises `LoadFailedError` if it reports an error or has exited."""
        assert self._process.stdout is not None
        report = json.loads(self._process.stdout.readline() or '{"error": "it exited"}')
        if "error" in report:
            raise LoadFailedError(f"the Go load generator failed: {report['error']}")
        return report


@contextlib.contextmanager
def connected(program: str, urls: Sequence[str], tls: Certificates, **flags: object) -> Iterator[GoLoad]:
    """Run the generator with `flags`, and yield it once its clients have connected."""
    flags |= {"endpoints": ",".join(urls), "ca": tls.authority, "cert": tls.client_certificate, "key": tls.client_key}
    command = [program, *(f"-{name}={value}" for name, value in flags.items())]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            load = GoLoad(process)
            load.read()
            yield load
        finally:
            process.kill()
