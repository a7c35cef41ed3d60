"""Run nghttp2's h2load and parse its output."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.http2_client import Header
from benchmarks.workloads import Shape, Workload

PROGRAM: Final = shutil.which("h2load")
RUN_TIMEOUT_SECONDS: Final = 60.0
_FINISHED: Final = re.compile(r"finished in ([\d.]+)(us|ms|s|m),")
_REQUESTS: Final = re.compile(r"requests: (\d+) total, \d+ started, \d+ done, (\d+) succeeded, (\d+) failed")
_TRAFFIC: Final = re.compile(r"traffic: .*\((\d+)\) data")
_UNITS: Final = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0}


_HEADERS: Final = {
    False: ("-H", "content-type: application/grpc", "-H", "te: trailers"),
    True: ("--h1", "-H", "content-type: application/json"),  # without TLS, etcd serves JSON only over HTTP/1.1
}


class LoadFailedError(Exception):
    """A request failed, or the load's result was wrong. The message has the details."""


@dataclass(frozen=True, slots=True)
class Load:
    """The result of one run. `data_bytes` counts response bodies, and the latencies are sorted."""

    requests: int
    seconds: float
    data_bytes: int
    latencies_microseconds: list[int]


def version() -> str:
    assert PROGRAM is not None
    return subprocess.run([PROGRAM, "--version"], capture_output=True, text=True, check=True).stdout.strip()


def run(
    url: str, workload: Workload, shape: Shape, requests: int, directory: Path, headers: Sequence[Header] = ()
) -> Load:
    """Run h2load with its files in `directory`. Raises `LoadFailedError` if any response does not have status 200."""
    assert PROGRAM is not None
    directory.mkdir(exist_ok=True)
    body, log = directory / "body", directory / "latencies"
    body.write_bytes(workload.body)
    log.unlink(missing_ok=True)  # h2load would append to an existing log
    command = [
        *(PROGRAM, f"-n{requests}", f"-c{shape.connections}", f"-m{shape.streams}", f"-d{body}", f"--log-file={log}"),
        *_HEADERS[bool(workload.json_path)],
        *(part for name, value in headers for part in ("-H", f"{name.decode()}: {value.decode()}")),
        url + workload.path,
    ]
    output = subprocess.run(command, capture_output=True, text=True, timeout=RUN_TIMEOUT_SECONDS, check=False).stdout
    try:
        return _load(output, requests, log)
    except (AssertionError, TypeError) as error:
        raise LoadFailedError(f"{' '.join(command)}\n{error}\n{output}") from None


def _load(output: str, requests: int, log: Path) -> Load:
    finished, counts, traffic = (pattern.search(output) for pattern in (_FINISHED, _REQUESTS, _TRAFFIC))
    assert finished is not None, "h2load did not finish"
    assert counts is not None
    assert traffic is not None
    assert (int(counts[2]), int(counts[3])) == (requests, 0), f"{counts[2]} of {requests} succeeded"
    lines = [line.split("\t") for line in log.read_text().splitlines()]
    assert all(status == "200" for _, status, _ in lines), "a status other than 200"
    seconds = float(finished[1]) * _UNITS[finished[2]]
    return Load(requests, seconds, int(traffic[1]), sorted(int(took) for _, _, took in lines))
