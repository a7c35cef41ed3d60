"""The CPU time that the reference deployment spends as the store of a real kube-apiserver.

The API server starts on an empty cluster. Clients then create, update, read, list and delete ConfigMaps while one watch
follows them. Every response is checked, and the watch must see each change exactly once.
"""

from __future__ import annotations

import functools
import json
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Any, Final

import click
import httpx

from benchmarks.options import REPETITIONS_OPTION, programs_options
from benchmarks.publishing import Measured, published
from benchmarks.reference.loads import OBJECT_BYTES
from benchmarks.tables import table
from tests.harness.deployment import deployed
from tests.harness.kube_apiserver import api_server
from tests.harness.programs import label

_OBJECTS: Final = "/api/v1/namespaces/kube-public/configmaps"
_CLIENTS: Final = 8
_PAGE_OBJECTS: Final = 500


def _request(http: httpx.Client, method: str, path: str = "", **options: Any) -> Any:
    return http.request(method, _OBJECTS + path, **options).raise_for_status().json()


def _write(http: httpx.Client, method: str, letter: str, name: str) -> None:
    body = {"metadata": {"name": name}, "data": {"value": letter * OBJECT_BYTES}}
    _request(http, method, "" if method == "POST" else f"/{name}", json=body)


def _read(http: httpx.Client, name: str) -> None:
    if _request(http, "GET", f"/{name}")["data"]["value"] != "b" * OBJECT_BYTES:
        raise click.ClickException(f"reading {name} returned an outdated value")


def _listed(http: httpx.Client) -> list[str]:
    names, token = [], ""
    while True:
        page = _request(http, "GET", params={"limit": _PAGE_OBJECTS, "continue": token})
        names += [item["metadata"]["name"] for item in page["items"]]
        if not (token := page["metadata"].get("continue", "")):
            return names


def _watched(http: httpx.Client, version: str, count: int) -> Counter[tuple[str, str]]:
    seen: Counter[tuple[str, str]] = Counter()
    with http.stream("GET", _OBJECTS, params={"watch": "true", "resourceVersion": version}) as response:
        for event in map(json.loads, response.raise_for_status().iter_lines()):
            seen[event["type"], event["object"]["metadata"].get("name")] += 1
            if seen.total() == count:
                break
    return seen


def run_workload(http: httpx.Client, objects: int) -> None:
    """Take `objects` ConfigMaps through their life cycle. Raises `ClickException` for a wrong result."""
    names = [f"object-{number:06}" for number in range(objects)]
    expected = Counter((kind, name) for kind in ("ADDED", "MODIFIED", "DELETED") for name in names)
    with ThreadPoolExecutor(_CLIENTS + 1) as pool:

        def for_each(action: Callable[[str], object]) -> None:
            list(pool.map(action, names))

        watch = pool.submit(_watched, http, _request(http, "GET")["metadata"]["resourceVersion"], expected.total())
        for_each(functools.partial(_write, http, "POST", "a"))
        for_each(functools.partial(_write, http, "PUT", "b"))
        for_each(functools.partial(_read, http))
        if _listed(http) != names:
            raise click.ClickException("the list does not match the objects that were created")
        for_each(lambda name: _request(http, "DELETE", f"/{name}"))
        if watch.result() != expected:
            raise click.ClickException("the watch did not see each change exactly once")


def measure(apiserver: str, program: str, objects: int) -> tuple[float, float, float]:
    """Return the members' CPU seconds from the API server's start, the elapsed seconds and the largest member's MiB."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as root,
        deployed([program] * 3, Path(root), client_is_root=True) as cluster,
    ):
        before, began = cluster.cpu_seconds(), time.monotonic()
        with api_server(apiserver, [member.url for member in cluster.members], cluster.tls, Path(root)) as http:
            run_workload(http, objects)
            return cluster.cpu_seconds() - before, time.monotonic() - began, cluster.resident_mib()


@click.command()
@click.option("--apiserver", required=True, type=click.Path(exists=True, dir_okay=False), help="kube-apiserver.")
@programs_options
@published
@click.option("--objects", default=3000, help="Number of ConfigMaps.")
@REPETITIONS_OPTION
def main(programs: list[str], apiserver: str, objects: int, repetitions: int) -> Measured:
    """Measure the CPU time that three members spend as the store of a kube-apiserver."""
    samples: dict[str, list[tuple[float, float, float]]] = {label(program): [] for program in programs}
    for number in range(1, repetitions + 1):
        for program, runs in zip(programs, samples.values(), strict=True):
            runs.append(measure(apiserver, program, objects))
            click.echo(f"{number}/{repetitions} {label(program)}: {runs[-1][0]:.1f} CPU seconds", err=True)
    return samples, f"{objects:,} ConfigMaps; median of {repetitions} runs"


def render(samples: dict[str, list[tuple[float, float, float]]]) -> str:
    """Return the table of medians."""
    rows = [[program, *map(median, zip(*runs, strict=True))] for program, runs in samples.items()]
    return table(["Program", "CPU of all members, s", "Elapsed, s", "Largest member, MiB"], rows)
