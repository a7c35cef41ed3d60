"""Measure each kind of read just after a restart, when no cache hides the general path.

The stores differ by a factor of ten in their versions, deleted keys or value size. A read whose cost follows a factor
that its response does not follow has a cliff.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from benchmarks.measure import settled_cpu_seconds
from benchmarks.options import ONLY_OPTION, programs_options, selected
from benchmarks.tables import Rows, comparison
from tests.harness.costs import cpu_seconds
from tests.harness.deployment import PREFIX, deployed
from tests.harness.grpc_client import Client
from tests.harness.programs import label

KEYS: Final = 4000
_LISTED_KEYS: Final = 3000
_PAGE_KEYS: Final = 500
_TXN_KEYS: Final = 100
_TIMEOUT_SECONDS: Final = 120


class Shape(NamedTuple):
    """The history of each key of a store."""

    versions: int
    deleted_neighbours: int = 0
    value_bytes: int = 400


SHAPES: Final = {
    "20 versions": Shape(20),
    "200 versions": Shape(200),
    "1 deleted key each": Shape(2, 1),
    "10 deleted keys each": Shape(2, 10),
    "values of 1 kB": Shape(2, value_bytes=1000),
    "values of 10 kB": Shape(2, value_bytes=10_000),
}


def _key(number: int) -> bytes:
    return PREFIX + b"leases/node-%05d" % number


_LISTED: Final = {"key": _key(0), "range_end": _key(_LISTED_KEYS)}


def _fill(client: Client, shape: Shape) -> int:
    """Write the history, and return the revision after which every key has changed once more."""

    def write(operation: str, suffix: bytes = b"", **fields: bytes) -> int:
        for first in range(0, KEYS, _TXN_KEYS):
            keys = [_key(number) + suffix for number in range(first, first + _TXN_KEYS)]
            response = client.Txn(success=[{operation: {"key": key, **fields}} for key in keys])
        return response.header.revision

    for neighbour in range(shape.deleted_neighbours):
        write("request_put", b"/%d" % neighbour)
        write("request_delete_range", b"/%d" % neighbour)
    return [write("request_put", value=bytes(shape.value_bytes)) for _ in range(shape.versions)][-2]


def _range(client: Client, revision: int, **fields: Any) -> None:
    assert client.Range(revision=revision, **_LISTED, **fields).count == _LISTED_KEYS


def _list(client: Client, revision: int, **fields: Any) -> None:
    key = _key(0)
    for left in range(_LISTED_KEYS, 0, -_PAGE_KEYS):
        page = client.Range(revision=revision, limit=_PAGE_KEYS, **_LISTED | {"key": key}, **fields)
        assert (len(page.kvs), page.count) == (_PAGE_KEYS, left)
        key = page.kvs[-1].key + b"\0"


def _gets(client: Client, revision: int) -> None:
    for number in range(0, KEYS, KEYS // 100):
        assert client.Range(key=_key(number), revision=revision).count == 1


def _txn(client: Client, revision: int) -> None:
    client.Txn(success=[{"request_range": {"revision": revision, "limit": _PAGE_KEYS, **_LISTED}}])


READS: Final[dict[str, Callable[[Client, int], None]]] = {
    "list": _list,
    "keys": partial(_list, keys_only=True),
    "count": partial(_range, count_only=True),
    "newest key": partial(_range, limit=1, sort_target="MOD", sort_order="DESCEND"),
    "filtered page": partial(_range, limit=_PAGE_KEYS, min_mod_revision=2),
    "page in a Txn": _txn,
    "100 Gets": _gets,
}
#: The shape, the time and the read of each row, by its name.
ROWS: Final = {"{1} {2}, {0}".format(*row): row for row in product(SHAPES, ("Past", "Present"), READS)}


def measure(program: str, shape: str, names: list[str]) -> Iterator[tuple[str, float]]:
    """Fill one store, and yield the name and the CPU seconds of each named row, with a restart before each."""
    with tempfile.TemporaryDirectory(prefix="bench-") as root, deployed([program], Path(root), ()) as deployment:
        [server] = deployment.members
        with Client(server.target, server.tls, _TIMEOUT_SECONDS) as client:
            revision = _fill(client, SHAPES[shape])
        for name in names:
            _, time, read = ROWS[name]
            server.stop()
            server.start()
            with Client(server.target, server.tls, _TIMEOUT_SECONDS) as client:
                client.Range(key=PREFIX)
                before = settled_cpu_seconds(server.process.pid)
                READS[read](client, revision if time == "Past" else 0)
                yield name, cpu_seconds(server.process.pid) - before


@click.command()
@programs_options
@ONLY_OPTION
def main(programs: list[str], only: tuple[str, ...]) -> None:
    """Measure the CPU time of reading 3,000 of 4,000 keys just after a restart."""
    rows: Rows = {name: {} for name in selected(list(ROWS), only)}
    for shape, program in product(SHAPES, programs):
        if names := [name for name in rows if ROWS[name][0] == shape]:
            for name, seconds in measure(program, shape, names):
                rows[name][label(program)] = round(seconds * 1000, 1)
                click.echo(f"{name}: {rows[name]}", err=True)
    click.echo(comparison("CPU ms", rows))
